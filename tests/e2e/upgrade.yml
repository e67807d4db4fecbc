# Over the docker-compose.yml of either release, for the test of an upgrade and a rolling restart.
x-snapshots: &snapshots
  environment: {EWALLET_SNAPSHOT_EVENTS: "200"} # so that the new release finds the old one's files

services:
  writer-1: *snapshots
  writer-2: *snapshots
  reader-2: *snapshots
  # The file `hold` delays its start until Docker calls it unhealthy, as a long rebuild would.
  reader-1:
    <<: *snapshots
    entrypoint: [sh, -c, "while [ -e /data/hold ]; do sleep 0.2; done; exec ewallet reader"]
    healthcheck: {start_period: 1s, retries: 1}
