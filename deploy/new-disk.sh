#!/bin/sh
# Give a NATS server an empty disk, which it resyncs from the other replicas: deploy/new-disk.sh nats-2
#
# Run it in the folder of docker-compose.yml.
set -eu
case "${1:-}" in
nats-[123]) ;;
*) echo "Name the NATS server whose disk is to be replaced: $0 nats-2" >&2 && exit 2 ;;
esac
for other in nats-1 nats-2 nats-3; do
    if [ "$other" != "$1" ] &&
        ! docker compose exec -T "$other" wget -Y off -q -O /dev/null http://127.0.0.1:8222/healthz; then
        echo "$other is not healthy, so $1 may hold the only good copy. Nothing was changed." >&2
        exit 1
    fi
done
docker compose rm --stop --force "$1" prepare # `prepare` has exited, but holds the volume
docker volume rm --force "$(docker compose config | sed -n 's/^name: //p' | tr -d '"')_$1"
docker compose up --detach --wait --no-build "$1"
