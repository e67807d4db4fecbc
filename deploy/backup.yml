# Backs the wallet up continuously to EWALLET_BACKUP: see "Add a bucket" in docs/operate/cluster.md.
#
# Writers, readers and the follower get a route to the outside, which they need to reach a bucket.
# With deploy/archive.yml, name that file after this one.

x-locations: &locations
  EWALLET_BACKUP: ${EWALLET_BACKUP:?names a bucket, such as s3://my-wallet/ledger}
  EWALLET_ARCHIVE: ${EWALLET_ARCHIVE:-}

x-writer: &writer
  networks: [core, storage]
  environment: &settings
    <<: *locations
    EWALLET_BACKUP_SECRET_FILE: /run/secrets/backup-secret
    # Passed on if they are set.
    EWALLET_JOURNAL_KEEP:
    AWS_ACCESS_KEY_ID:
    AWS_SECRET_ACCESS_KEY:
    AWS_REGION:
    AWS_ENDPOINT_URL:
    AWS_CHECKSUM_ALGORITHM:

x-reader: &reader
  <<: *writer
  environment:
    <<: *settings
    AWS_ACCESS_KEY_ID: ${READER_ACCESS_KEY_ID:-${AWS_ACCESS_KEY_ID:-}}
    AWS_SECRET_ACCESS_KEY: ${READER_SECRET_ACCESS_KEY:-${AWS_SECRET_ACCESS_KEY:-}}

services:
  prepare:
    environment: *locations
  writer-1: *writer
  writer-2: *writer
  reader-1: *reader
  reader-2: *reader
  follower:
    <<: *writer
    profiles: !reset []
  prometheus:
    networks: [storage]
    volumes: ["./deploy/follower-target.yml:/etc/prometheus/follower-target.yml:ro"]

networks:
  storage: {}
