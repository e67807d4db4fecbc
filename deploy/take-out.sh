#!/bin/sh
# Gracefully stop a slow host's services and its NATS server: deploy/take-out.sh nats-2
#
# Host N runs the services whose names end in N. The argument is the label `peer` of the alerts
# EwalletNatsServerSlow and EwalletNatsDiskSlow. Run it in the folder of docker-compose.yml.
#
# It exits with 0 once the host is out, also if it already was. It exits with 1, and stops nothing,
# unless the other hosts are healthy. Concurrent calls take turns, so at most one host is out.
set -eu
case "${1:-}" in
nats-[123]) ;;
*) echo "Name the NATS server of the host that is to be taken out: $0 nats-2" >&2 && exit 2 ;;
esac
host=${1#nats-}

reject() {
    echo "take-out: $* So host $host may be needed, and nothing was stopped." >&2
    exit 1
}

# The kernel releases the lock however this script ends. Locking the folder needs no write access.
exec 9<.
flock -w 300 9 || reject "Another call is still running."

# Docker's verdict on a NATS server may be 25 s old, so the server is asked.
has_caught_up() {
    docker compose exec -T "$1" timeout 5 wget -Y off -q -O /dev/null http://127.0.0.1:8222/healthz </dev/null
}

# A proxy's health check describes the whole wallet, which the slow host may fail.
serves_http() {
    docker compose exec -T "$1" python -IS -c '
import socket
s = socket.create_connection(("127.0.0.1", 8080), timeout=5)
s.sendall(b"GET /healthz HTTP/1.0\r\n\r\n")
assert s.recv(12).endswith(b"200")' </dev/null
}

is_healthy() {
    case $1 in
    nats-*) has_caught_up "$1" ;;
    proxy-*) serves_http "$1" ;;
    *) docker compose ps --format '{{.State}} {{.Health}}' "$1" | grep -qx 'running healthy' ;;
    esac
}

# A healthy server fails its check for a moment whenever the slow one delays or deposes a leader.
becomes_healthy() {
    for _ in 1 2 3 4 5 6 7 8 9 10; do
        is_healthy "$1" 2>/dev/null && return
        sleep 1
    done
    return 1
}

all=$(docker compose config --services)
own=$(echo "$all" | grep -Ex "(proxy|reader|writer)-$host" || true)
others=$(echo "$all" | grep -Ex "(nats|proxy|reader|writer)-[0-9]+" | grep -v -- "-$host\$")

running=$(docker compose ps --quiet "$1" $own)
if [ -z "$running" ]; then
    echo "Host $host is already out."
    exit 0
fi
for service in $own; do
    echo "$others" | grep -q "^${service%-*}-" || reject "No other host has a ${service%-*}."
done
for other in $others; do
    becomes_healthy "$other" || reject "$other is not healthy."
done

# The services go first, because a writer needs NATS to hand over its partitions.
[ -z "$own" ] || docker compose stop $own
docker compose stop "$1"
echo "Host $host is out. Once it is repaired, run: docker compose start $1" $own
