# Keeps the backup in the bucket that EWALLET_BACKUP names: see docs/operate/backup.md.
#
# Writers, readers and the backup service get a route to the outside, which they need to reach it.

x-writer: &writer
  networks: [core, storage]
  environment: &settings
    EWALLET_BACKUP: ${EWALLET_BACKUP:?names a bucket, such as s3://my-wallet/ledger}
    # Passed on if they are set.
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
  writer-1: *writer
  writer-2: *writer
  reader-1: *reader
  reader-2: *reader
  backup: *writer

networks:
  storage: {}
