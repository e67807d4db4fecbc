# Over docker-compose.yml: snapshots and flushes are frequent enough for a modest load to cause many.
x-often: &often
  environment: {EWALLET_SNAPSHOT_EVENTS: "${SNAPSHOT_EVENTS}"}

services:
  writer-1: *often
  writer-2: *often
  reader-1: *often
  reader-2: *often
  backup: *often
