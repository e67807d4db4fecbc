#!/bin/sh
# Rehearse the restore of a Compose cluster, also beside the real one. See docs/operate/backup.md.
#
# The rehearsal is a Compose project of its own, whatever `.env` and the shell say. Only the restore's
# container can reach the real backup: the services get no mount of it, no key and no route to it.
set -eu
root=$(cd "$(dirname "$0")/.." && pwd)

usage() {
    cat >&2 <<END
usage: $0 start SOURCE SECRET_FILE [OPTION...]   restore SOURCE into a new rehearsal, and start it
       $0 ewallet ARGUMENT...                    run a command in it, such as verify
       $0 logs [SERVICE...]                      show its logs
       $0 delete                                 delete its containers and data
SOURCE is s3://bucket/prefix, a folder, or a volume such as ewallet_backup.
The options are those of \`ewallet restore\`.
END
    exit 2
}

fail() {
    echo "rehearse: $* Nothing was changed." >&2
    exit 1
}

# Variables override `.env`, even if they are empty.
export EWALLET_BACKUP='' EWALLET_BACKUP_FOLDER='' # its backup goes to a volume of its own
export EWALLET_TAG=rehearsal                      # a build must not replace the real cluster's images
export EWALLET_PORT=0                             # any free port
export COMPOSE_PROFILES='' OTEL_EXPORTER_OTLP_ENDPOINT=''

# A `name` in a Compose file would not do, because COMPOSE_PROJECT_NAME overrides it. With --file, the
# real cluster's additions in COMPOSE_FILE or docker-compose.override.yml are ignored.
compose() {
    docker compose --project-name ewallet-rehearsal --file "$root/docker-compose.yml" "$@"
}

# Adds the bucket's keys and network. That file demands a location, which stays the rehearsal's volume.
compose_with_bucket() (
    export EWALLET_BACKUP=/backup
    compose --file "$root/deploy/backup.yml" "$@"
)

delete() {
    compose_with_bucket down --volumes --remove-orphans --timeout 0
}

start() {
    source=$1
    secret=$2
    shift 2
    [ -f "$secret" ] && [ -r "$secret" ] || fail "The backup's secret $secret is not a readable file."
    case " $* " in
    *" --check "*) fail "--check restores nothing, so the rehearsal would be empty. Leave it out." ;;
    esac
    case $source in
    s3://*) mount= ;;
    *)
        if [ -d "$source" ]; then
            mount=$(realpath "$source")
        elif docker volume inspect "$source" >/dev/null; then
            mount=$source
        else
            fail "$source is neither an s3:// address, nor a folder, nor a volume."
        fi
        ;;
    esac
    compose build
    delete
    compose run --rm -T --entrypoint sh prepare -c 'cat > /secrets/writer/backup-secret' <"$secret"
    compose up --wait nats-1 nats-2 nats-3
    if [ -n "$mount" ]; then
        # With the default backup, the restore of a split would complete that split, and take writes.
        compose run --rm -T --env EWALLET_BACKUP_CHOICE=/backup --volume "$mount:/source:ro" \
            writer-1 restore /source "$@"
    else
        compose_with_bucket run --rm -T writer-1 restore "$source" "$@"
    fi
    compose up --detach # --wait would give up on a service that downloads for over a minute
    echo "The rehearsal is starting at http://$(compose port entry 8080). It rejects every write."
    echo "To end it, run: $0 delete"
}

[ $# -gt 0 ] || usage
action=$1
shift
case $action in
start)
    [ $# -ge 2 ] || usage
    start "$@"
    ;;
ewallet) compose exec -T writer-1 ewallet "$@" ;;
logs) compose logs "$@" ;;
delete) delete ;;
*) usage ;;
esac
