# Archives the old part of the journals to two folders: see "Keep NATS small" in docs/operate/backup-and-upgrade.md
x-archive: &archive
  environment:
    EWALLET_ARCHIVE: /archive/1,/archive/2
    EWALLET_JOURNAL_KEEP: ${EWALLET_JOURNAL_KEEP:-16MB}
  volumes: ["${ARCHIVE_1:?names a folder}:/archive/1", "${ARCHIVE_2:?names a folder on another disk}:/archive/2"]

services:
  prepare:
    environment: {EWALLET_ARCHIVE: "/archive/1,/archive/2"}
  writer-1: *archive
  writer-2: *archive
  reader-1: *archive
  reader-2: *archive
  follower: *archive
