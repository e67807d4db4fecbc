# Over docker-compose.yml: one NATS server's disk is small, so that a test can fill it.
volumes:
  nats-3:
    driver_opts: {type: tmpfs, device: tmpfs, o: "size=320m,uid=10001,gid=10001,mode=0700"}

# No test waits until Docker finds these healthy, and each check takes a tenth of a second of CPU time.
services:
  writer-2: {healthcheck: !reset null}
  reader-2: {healthcheck: !reset null}
  proxy-2: {healthcheck: !reset null}
