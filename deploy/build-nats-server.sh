#!/bin/sh
# usage: build-nats-server.sh FOLDER
# Builds nats-server from its official Go module, and prints the binary's path. The release is the one
# that the Dockerfile names. FOLDER is an absolute path. If Go is not on PATH, micromamba fetches it.
set -eu
folder=$1
root=$(cd "$(dirname "$0")/.." && pwd)
image=$(sed -n 's/^ARG NATS=//p' "$root/Dockerfile")
release=${image#*:}
release=${release%-alpine}
"$root/tests/provide-program" go go-nocgo
PATH=$PATH:$root/.tools/bin
echo "Building nats-server $release. The first build takes a few minutes." >&2
# The module may need a newer Go than the installed one. Debug information would only cost time.
CGO_ENABLED=0 GOTOOLCHAIN=auto GOBIN=$folder go install -gcflags=all=-dwarf=false -ldflags='-s -w' \
    "github.com/nats-io/nats-server/v2@v$release"
echo "$folder/nats-server"
