name: CI

on:
  push:
    branches: [main]
  pull_request:
  schedule:
    - cron: "47 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  linux:
    name: ${{ matrix.phase }}, Python ${{ matrix.python }}
    runs-on: ubuntu-24.04
    timeout-minutes: 45
    strategy:
      fail-fast: false
      matrix:
        python: ["3.11", "3.14"]
        # A change runs the gate. The nightly run and a manual one have every phase.
        phase: >-
          ${{ fromJSON((github.event_name == 'push' || github.event_name == 'pull_request')
          && '["quick", "servers", "kills"]'
          || '["quick", "servers", "kills", "nightly", "browser", "s3", "nginx", "chart", "monitoring", "go-java", "packages", "container", "cluster"]') }}
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
          fetch-depth: 0 # the end-to-end tests build the previous release
      - uses: actions/setup-python@v6
        with:
          python-version: ${{ matrix.python }}
      # tests/provide-program installs the programs that are not on PATH with it.
      - uses: mamba-org/setup-micromamba@v3
        with:
          init-shell: none
      # Ubuntu has no package of the headless shell, so the tests get Playwright's build.
      - name: Install Chromium
        if: matrix.phase == 'browser'
        run: |
          make install
          .venv/bin/playwright install --with-deps --only-shell chromium
          shell=$(find ~/.cache/ms-playwright -type f \( -name chrome-headless-shell -o -name headless_shell \))
          sudo ln -s "$shell" /usr/local/bin/chromium-headless-shell
      - run: .ci/run ${{ matrix.phase }}

  platforms:
    name: quick, ${{ matrix.platform }}
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 20
    strategy:
      fail-fast: false
      matrix:
        include:
          - {platform: Linux on Arm, runner: ubuntu-24.04-arm}
          - {platform: macOS, runner: macos-15}
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - uses: actions/setup-python@v6
        with:
          python-version: "3.14"
      - run: make test
