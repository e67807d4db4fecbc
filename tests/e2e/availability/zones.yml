# For --delay-ms: a fixed address tells which host a packet comes from, also after a restart.
networks:
  core: {ipam: {config: [{subnet: "${SUBNET}"}]}}

services:
  nats-1: {networks: {core: {ipv4_address: "${ADDRESS_NATS_1}"}}}
  nats-2: {networks: {core: {ipv4_address: "${ADDRESS_NATS_2}"}}}
  nats-3: {networks: {core: {ipv4_address: "${ADDRESS_NATS_3}"}}}
  writer-1: {networks: {core: {ipv4_address: "${ADDRESS_WRITER_1}"}}}
  writer-2: {networks: {core: {ipv4_address: "${ADDRESS_WRITER_2}"}}}
  reader-1: {networks: {core: {ipv4_address: "${ADDRESS_READER_1}"}}}
  reader-2: {networks: {core: {ipv4_address: "${ADDRESS_READER_2}"}}}
  proxy-1: {networks: {core: {ipv4_address: "${ADDRESS_PROXY_1}"}, edge: {}}}
  proxy-2: {networks: {core: {ipv4_address: "${ADDRESS_PROXY_2}"}, edge: {}}}
