# Entry points for developers, the commit hook and CI. Needs Python 3.14, pip and make.
# macOS has GNU make 3.81 and BSD tools, so use no newer features and no GNU options.
PYTHON ?= $(shell python3.14 -c '' 2>/dev/null && echo python3.14 || echo python3)
TESTS ?= server or not server
PATHS ?= tests
SEEDS ?= 200
SEED_START ?= 1
# CI sets NICE=nice for what it runs beside a timing-sensitive cluster.
NICE ?=
VENV   := .venv
BIN    := $(VENV)/bin
RUN    := $(VENV)/.installed
DEV    := $(VENV)/.installed-dev
ARROW  := $(VENV)/.installed-arrow
PYC    := $(VENV)/.compiled
SITE   := .tools/site/.installed
TS     := clients/typescript
NODE   := $(TS)/node_modules/.installed
ESLINT := .ci/lint/node_modules/.installed

# Allow bytecode caching, or every test and wallet process would recompile its modules.
export PYTHONDONTWRITEBYTECODE =

# The wallet does no linear algebra, but numpy's OpenBLAS would start a busy-waiting thread per core.
export OPENBLAS_NUM_THREADS = 1

# Programs that tests/provide-program has installed.
export PATH := $(PATH):$(CURDIR)/.tools/bin

# Tests that start no server keep their files in memory, if a gigabyte is available there.
IN_MEMORY = $(shell df -Pk /dev/shm 2>/dev/null | awk 'NR == 2 && $$4 > 1000000 { print "TMPDIR=/dev/shm" }')

CORES = $(shell getconf _NPROCESSORS_ONLN)
# Server tests are idle a third of the time, so they run with more workers than cores.
WORKERS ?= $$((2 * $(CORES)))

.PHONY: help install site workflow
.PHONY: up demo app test test-slow test-all unit fuzz coverage browser docs screenshots e2e chaos lint format sim bench scale requirements wheels clean

PINNED  = requirements/base.txt
# pip would compile every module serially; Python compiles only the imported ones, on demand.
# Where a wheel is missing, pip must fail instead of silently compiling NumPy.
INSTALL = --disable-pip-version-check --quiet install --no-compile --only-binary :all:
PIP     = $(BIN)/pip $(INSTALL)

# orjson has no wheel for Python 3.15.
CHECK_PYTHON = import sys; sys.version_info[:2] == (3, 14) or sys.exit( \
    "The wallet needs Python 3.14, but $(PYTHON) is %d.%d. " % sys.version_info[:2] + \
    "Install 3.14. If it is not on the PATH, name it, for example: make $(MAKECMDGOALS) PYTHON=/opt/python/bin/python3.14")

# Lists each target that has a description, under the heading of the `##@` line before it.
help:
	@echo "usage: make TARGET"
	@awk -F ':.*## ' '/^##@ / { printf "\n%s\n", substr($$0, 5) } \
	    /^[a-z0-9-]+:.*## / { printf "  %-17s %s\n", $$1, $$2 }' Makefile

# Without PYTHONWARNINGS, setuptools would show a long warning about editable installs.
$(RUN): requirements/base.txt pyproject.toml clients/python/pyproject.toml
	@$(PYTHON) -c '$(CHECK_PYTHON)'
	$(PYTHON) -m venv $(VENV)
	$(PIP) --require-hashes -r $(PINNED)
	PYTHONWARNINGS=ignore $(PIP) --no-deps --no-build-isolation --editable . --editable clients/python
	touch $@

# This also applies to $(RUN) when it is a prerequisite of $(DEV), so that pip installs everything at once.
$(DEV): PINNED = requirements/dev.txt
$(DEV): $(RUN) requirements/dev.txt
	$(PIP) --require-hashes -r $(PINNED)
	touch $@

$(SITE): requirements/site.txt | $(RUN)
	$(PYTHON) -m venv --without-pip $(@D)
	$(BIN)/pip --python $(@D)/bin/python $(INSTALL) --require-hashes -r $<
	touch $@

##@ Everyday

up: $(RUN)              ## run a wallet on this machine, until Ctrl-C
	$(BIN)/ewallet up

app: $(RUN)             ## run the example app with a wallet of its own: make app OPTIONS="--port 9000"
	$(BIN)/python -u -m examples.wallet_app $(OPTIONS)

demo: $(RUN)            ## watch a throwaway wallet survive failovers under load: make demo OPTIONS="--seconds 60"
	$(BIN)/python -u examples/demo.py $(OPTIONS)

install: $(DEV)         ## install the wallet and the tools for its tests into .venv

unit: $(DEV)          ## run a folder's fastest tests, which start no server: make unit PATHS=tests/writer
	$(IN_MEMORY) $(BIN)/pytest --hypothesis-profile "inner loop" -m "not server and not slow and not faults and not simulation and not e2e and not external and not browser" --ignore tests/browser --ignore tests/system -q --numprocesses auto $(PATHS)

# Collect the tests once, or each of pytest's workers would compile them. The workers report errors.
$(PYC): $(DEV)
	$(BIN)/pytest --collect-only --quiet --ignore tests/browser >/dev/null || true
	touch $@

# `make test` runs the quick tests, and `make test-slow` the others that need only Python. Both run
# the properties, the first with a tenth of the examples.
SLOW   = slow or faults
# Each worker takes seconds to collect all modules, and only a few have tests marked `elections`.
ELECTIONS = $(shell grep -rlw --include 'test_*.py' elections tests)
PYTEST = $(NICE) $(BIN)/pytest --ignore tests/browser --dist $(SCHEDULER) --durations 10
# Slow tests that share a wallet must run in one worker. No quick test does, so there each worker
# takes a long run of consecutive tests, and a module's fixtures are usually built only once.
SCHEDULER = loadgroup
test: SCHEDULER = worksteal

test: $(PYC)          ## run the quick tests, in three to five minutes on two cores
	$(PYTEST) --numprocesses $$(($(CORES) + 1)) --hypothesis-profile quick -m "not e2e and not external and not ($(SLOW))"
	@echo "Left out:"
	@echo "  make lint       style, types and layers"
	@echo "  make test-slow  fault injection, whole wallets, more seeds and examples; make test-all includes them"
	@echo "  .ci/run         also the TypeScript client and a cluster under Docker; docs/contributing/tests.md lists its other phases"

lint: $(DEV)          ## check the style, the types, and which package may import which
	$(BIN)/ruff check .
	$(BIN)/ruff format --check .
	$(BIN)/mypy
	$(BIN)/lint-imports

format: $(DEV)        ## reformat the code, and fix what the linter can
	$(BIN)/ruff format .
	$(BIN)/ruff check --fix .

docs: $(DEV)          ## generate the pages in docs/reference from the code
	$(BIN)/python -m docs.generate

##@ More tests, which need only Python

# A NATS server that waits for a core misses heartbeats, so tests with real election timers get one
# worker per core. pytest exits with 5 if TESTS selects none of them.
test-slow: $(PYC)     ## run the tests that `make test` leaves out, or some: make test-slow TESTS="not server"
	$(PYTEST) --numprocesses $(WORKERS) -m "not e2e and not external and not elections and ($(SLOW) or hypothesis) and ($(TESTS))"
	$(PYTEST) --numprocesses $(CORES) -m "elections and ($(TESTS))" $(ELECTIONS) || [ $$? = 5 ]

test-all: test        ## run `make test` and `make test-slow`
	$(MAKE) --no-print-directory test-slow

fuzz: $(DEV)          ## run the property tests with ten times as many examples, all new: make fuzz PATHS=tests/writer
	$(IN_MEMORY) $(BIN)/pytest --hypothesis-profile fuzz -m hypothesis -o faulthandler_timeout=0 --ignore tests/browser --numprocesses auto $(PATHS)

sim: $(DEV)           ## simulate whole wallets under random faults: make sim SEEDS=<how many> SEED_START=<first>
	$(BIN)/python -m simulation $(SEEDS) $(SEED_START)

# A process that is killed with SIGKILL, as in the fault tests, saves nothing.
coverage: $(DEV)      ## measure the branch coverage of `make test-all`: make coverage PATHS=tests/writer
	$(BIN)/coverage erase
	$(BIN)/coverage run -m pytest -m "not e2e and not external and ($(TESTS))" --ignore tests/browser --numprocesses auto --dist loadgroup $(PATHS)
	$(BIN)/coverage combine --quiet
	$(BIN)/coverage report
	$(BIN)/coverage html

.PHONY: lint-macos
lint-macos: $(DEV)    ## check the types against the standard library of macOS
	$(BIN)/mypy --platform darwin --cache-dir .mypy_cache/darwin $(addprefix --package ,audit backup contracts ewallet ewallet_client infra proxy reader writer)

##@ Tests with other programs, most of which are fetched if missing

browser: $(DEV)       ## test the console and the example app in Chromium
	tests/browser/provide-chromium
	tests/provide-program nginx deb:nginx
	$(BIN)/pytest -m browser tests/browser --numprocesses $$((3 * $(CORES) / 2)) --dist loadgroup

.PHONY: typescript typescript-types
$(NODE) $(ESLINT): %/node_modules/.installed: %/package.json %/package-lock.json
	tests/provide-program node nodejs
	tests/provide-program npm nodejs
	cd $* && npm ci --silent --ignore-scripts --prefer-offline
	touch $@

typescript: $(DEV) $(NODE)        ## test the TypeScript client's types, its package, and its calls to a wallet
	tests/provide-program nginx deb:nginx
	$(BIN)/pytest -m external tests/typescript

.PHONY: lint-scripts
lint-scripts: $(DEV) $(ESLINT)    ## lint the JavaScript, TypeScript and shell files with ESLint and ShellCheck
	tests/provide-program shellcheck shellcheck
	$(BIN)/python .ci/lint/run.py
	$(BIN)/pytest -q -m external tests/test_lint_scripts.py

.PHONY: go-java
go-java: $(DEV)       ## generate clients for Go and Java, and run their examples against a wallet; needs Maven 3.10
	tests/provide-program go go-nocgo
	tests/provide-program java openjdk
	$(BIN)/pytest -m external tests/go_java

.PHONY: s3
s3: $(DEV)            ## test the archive and backups against an S3 server
	tests/provide-program weed seaweedfs=4.18
	$(BIN)/pytest -m external tests/s3

.PHONY: nginx
nginx: $(DEV)         ## test the API and the clients behind nginx
	tests/provide-program nginx deb:nginx
	$(BIN)/pytest -m external tests/nginx

.PHONY: monitoring
monitoring: $(DEV)    ## test the alerts and the dashboard with Prometheus
	tests/provide-program prometheus deb:prometheus
	tests/provide-program promtool deb:prometheus
	$(BIN)/pytest -m external tests/monitoring

.PHONY: chart k8s
chart: $(DEV)         ## lint, render and validate the Helm chart
	tests/provide-program helm kubernetes-helm
	$(PIP) --require-hashes -r requirements/chart.txt
	$(BIN)/pytest -m external tests/k8s/test_chart.py

workflow:             ## lint the GitHub Actions workflows
	tests/provide-program actionlint actionlint
	actionlint .github/workflows/*.yml

test-dist: $(DEV) dist  ## install from the wheel and from Git outside the clone, and make the README's transfer
	$(BIN)/pytest -m external tests/test_dist.py

test-dist-all: $(DEV) dist-all  ## also test the npm package and the packaged chart
	$(BIN)/pytest -m external tests/test_dist.py tests/test_dist_all.py

##@ Tests under Docker or Kubernetes

.PHONY: container
container: $(DEV)     ## test the default image and the systemd unit, following docs/operate/install.md
	tests/provide-program weed seaweedfs=4.18
	$(BIN)/pytest -m external tests/container

e2e: $(DEV)           ## test a Compose cluster under load, while its containers are killed and replaced
	tests/provide-program weed seaweedfs=4.18
	$(BIN)/pytest -m e2e -o faulthandler_timeout=3600 --durations 10 tests/e2e

.PHONY: e2e-kills
e2e-kills: $(DEV)     ## run only the test of `make e2e` that kills each service in turn
	$(BIN)/pytest -m e2e -o faulthandler_timeout=1800 tests/e2e/test_faults.py -k each_service_dies_in_turn

k8s: $(DEV)           ## test the chart under load in the current kubectl context; see tests/k8s/cluster.py
	tests/provide-program helm kubernetes-helm
	tests/provide-program weed seaweedfs=4.18
	$(BIN)/pytest -m external -x -o faulthandler_timeout=1800 tests/k8s/test_lifecycle.py tests/k8s/test_operations.py

##@ Long checks of a release

.PHONY: release-check
release-check: $(DEV) ## run every check that is due, or the named ones: make release-check CHECKS="gate soak"
	$(BIN)/python .ci/release_check.py $(OPTIONS) $(CHECKS)

chaos: $(DEV)         ## inject random faults into a Compose cluster for an hour, as root: make chaos OPTIONS="--minutes 15"
	tests/provide-program weed seaweedfs=4.18
	$(BIN)/python -m tests.e2e.chaos $(OPTIONS)

.PHONY: availability
availability: $(DEV)  ## count the bad seconds of each fault, as root: make availability OPTIONS="--faults isolate"
	$(BIN)/python -m tests.e2e.availability $(OPTIONS)

.PHONY: liveness
liveness: $(DEV)      ## check that two hosts of three still serve after random faults, as root
	$(BIN)/python -m tests.e2e.availability --liveness 30 --partitions 1 --seed 1 $(OPTIONS)
	$(BIN)/python -m tests.e2e.availability --liveness 30 --partitions 4 --seed 31 $(OPTIONS)

.PHONY: stale-reads
stale-reads: $(DEV)   ## try to make a cluster return an outdated balance, as root and with strace
	$(BIN)/python -m tests.e2e.availability --stale-reads --trials 10 --partitions 1 $(OPTIONS)
	$(BIN)/python -m tests.e2e.availability --stale-reads --trials 10 --partitions 4 $(OPTIONS)

.PHONY: disk-faults
disk-faults: $(DEV)   ## cut a disk's power, freeze it and fill it, as root and with FUSE, ext4, XFS and Btrfs
	unshare --mount $(BIN)/pytest -m external tests/disks $(OPTIONS)

.PHONY: lost-machine
lost-machine: $(DEV)  ## kill wallets under load, delete their data, and check that a restore lacks nothing
	tests/provide-program weed seaweedfs=4.18
	$(BIN)/pytest -m "slow or external" tests/system/test_lost_machine.py $(OPTIONS)

.PHONY: churn
churn: $(DEV)         ## check for 30 minutes that abandoned and malformed requests don't leak a proxy's memory
	$(BIN)/python -m tests.churn $(OPTIONS)

##@ Benchmarks

.PHONY: cost
cost: $(DEV)          ## fail if a request takes over 2 % more instructions than the baseline: make cost OPTIONS=mix
	tests/provide-program valgrind valgrind
	$(BIN)/python -m bench.cost $(OPTIONS)

bench: $(DEV)         ## compare the wallet with PostgreSQL, in about 13 minutes
	$(BIN)/python -m bench
	$(BIN)/python -m bench.document

.PHONY: breadth latency sharding
breadth: $(DEV) $(NODE)  ## the CPU time of every feature, through each interface: make breadth OPTIONS="--seed 7"
	$(BIN)/python -m bench.breadth $(OPTIONS)

latency: $(DEV)       ## the rate of mixed requests that keeps the p99 under 100 ms, beside PostgreSQL's
	$(BIN)/python -m bench.latency
	$(BIN)/python -m bench.document

sharding: $(DEV)      ## CPU time per transfer, by number of partitions
	$(BIN)/python -m bench.sharding
	$(BIN)/python -m bench.document

.PHONY: backup-wait
backup-wait: $(DEV)   ## the speed and the bill with and without waiting for the backup: make backup-wait OPTIONS=lone
	$(BIN)/python -m bench.backup_wait $(OPTIONS)
	$(if $(OPTIONS),,$(BIN)/python -m bench.document)

scale: $(DEV)         ## measure the throughput of 1, 2 and 4 groups of writers and readers, as root
	$(BIN)/python -m bench.scale
	$(BIN)/python -m bench.document

.PHONY: cluster-cost
cluster-cost: $(DEV)  ## measure a payment with three replicas, as root and with perf
	$(BIN)/python -m bench.cluster
	$(BIN)/python -m bench.document

.PHONY: aged
aged: $(DEV)          ## measure the disk space and recovery of wallets with a long history
	$(BIN)/python -m bench.history
	$(BIN)/python -m bench.recovery
	$(BIN)/python -m bench.document

.PHONY: million million-all group
$(ARROW): $(RUN) requirements/arrow.txt
	$(PIP) --require-hashes -r requirements/arrow.txt
	touch $@

million: $(ARROW)     ## send 20 million transfers through a wallet, in a few minutes: make million OPTIONS="--load hard"
	$(BIN)/python -m bench.million $(OPTIONS)

million-all: $(ARROW) ## run all three loads of `make million`, and write them into docs/benchmarks.md
	$(BIN)/python -m bench.million --load standard $(OPTIONS)
	$(BIN)/python -m bench.million --load long $(OPTIONS)
	$(BIN)/python -m bench.million --load hard $(OPTIONS)
	$(BIN)/python -m bench.document

group: $(DEV)         ## check that one group among 64 keeps up with its share of a million transfers a second
	$(BIN)/python -m bench.group.check
	@# A missed bound fails the target, but is published too.
	$(BIN)/python -m bench.group; status=$$?; $(BIN)/python -m bench.document && exit $$status

##@ Building and generating

.PHONY: nats-server
nats-server:            ## build the official nats-server with Go; the wallet and its tests then use it
	@deploy/build-nats-server.sh "$(CURDIR)/.tools/nats-server"

.PHONY: dist dist-all test-dist test-dist-all
dist: $(RUN)          ## build the wheels of the server and the Python client into dist/, with checksums
	deploy/build-dist.sh

dist-all: $(RUN) $(NODE)  ## also build the npm package and the chart, with Node and Helm
	tests/provide-program helm kubernetes-helm
	deploy/build-dist.sh --all

site: $(SITE)         ## build the documentation as a searchable site in site/; fails on a broken link
	$(dir $(SITE))bin/mkdocs build

screenshots: $(DEV)   ## regenerate the screenshots in docs/images
	tests/browser/provide-chromium
	$(BIN)/python -m tests.browser.screenshots

typescript-types: $(DEV) $(NODE)  ## generate the TypeScript client's types from the OpenAPI document
	$(BIN)/python -m tests.typescript.generate

requirements: export CUSTOM_COMPILE_COMMAND = make requirements
requirements: $(DEV)  ## regenerate the lock files, with hashes and without index URLs
	$(BIN)/pip-compile --quiet --generate-hashes --no-emit-index-url --no-emit-find-links --strip-extras --allow-unsafe --extra install --output-file requirements/base.txt pyproject.toml
	$(BIN)/pip-compile --quiet --generate-hashes --no-emit-index-url --no-emit-find-links --strip-extras --allow-unsafe --extra install --extra otel --extra dev --constraint requirements/base.txt --output-file requirements/dev.txt pyproject.toml
	echo pyarrow | $(BIN)/pip-compile --quiet --generate-hashes --no-emit-index-url --no-emit-find-links --constraint requirements/dev.txt --output-file requirements/arrow.txt -
	echo duckdb | $(BIN)/pip-compile --quiet --generate-hashes --no-emit-index-url --no-emit-find-links --constraint requirements/dev.txt --output-file requirements/duckdb.txt -
	echo mkdocs-material | $(BIN)/pip-compile --quiet --generate-hashes --no-emit-index-url --no-emit-find-links --strip-extras --output-file requirements/site.txt -
	echo opentelemetry-exporter-otlp-proto-http | $(BIN)/pip-compile --quiet --generate-hashes --no-emit-index-url --no-emit-find-links --strip-extras --constraint requirements/dev.txt --output-file requirements/otel.txt -
	echo kubernetes-validate | $(BIN)/pip-compile --quiet --generate-hashes --no-emit-index-url --no-emit-find-links --strip-extras --constraint requirements/dev.txt --output-file requirements/chart.txt -

wheels:                 ## download the dependencies, so that the images build without a package index
	$(PYTHON) -m pip download --quiet --only-binary :all: --require-hashes --dest .wheels --requirement requirements/base.txt --requirement requirements/arrow.txt --requirement requirements/duckdb.txt --requirement requirements/otel.txt

clean:                  ## remove everything installed or cached, but never the data
	rm -rf $(VENV) *.egg-info clients/python/src/*.egg-info clients/python/build .mypy_cache .ruff_cache .pytest_cache .import_linter_cache .hypothesis .coverage .wheels .tools site build dist
	rm -rf $(dir $(ESLINT)) $(TS)/node_modules $(TS)/dist $(TS)/build $(TS)/test/examples
	rm -rf examples/go/wallet examples/java/target
