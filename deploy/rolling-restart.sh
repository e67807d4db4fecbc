#!/bin/sh
# Replace the containers one at a time, without downtime: deploy/rolling-restart.sh [SERVICE...]
#
# Run it in the folder of docker-compose.yml. Not every new version of the wallet can roll: see
# docs/reference/compatibility.md.
set -eu
[ $# -gt 0 ] || set -- nats-1 nats-2 nats-3 reader-1 reader-2 writer-1 writer-2 proxy-1 proxy-2 entry
for service; do
    # Without --no-deps: compose would store another configuration, and replace the container again.
    docker compose up --detach --wait --no-build --force-recreate "$service"
done
