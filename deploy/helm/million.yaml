# A layout for a peak of a million transfers a second, in Arrow requests of 100,000. It has never
# been installed: read "A million transfers a second" in docs/benchmarks.md first.
#
#   helm install wallet deploy/helm/ewallet --values deploy/helm/million.yaml --values wallet.yaml
#
# Your wallet.yaml names the image and the bucket. Label twelve hosts in one zone:
#
#   hosts  label                  cores  memory   local NVMe  network
#   3      ewallet/pool=nats      16     32 GiB   1 TB        25 Gbit/s
#   9      ewallet/pool=services  16     128 GiB  2 TB        10 Gbit/s
#
# Volumes and memory are computed for 4 million accounts and 3.6 billion batched transfers: one hour
# at that rate. History is never deleted, so multiply the services' sizes for more.

partitions: 32

proxy:
  replicas: 32 # each admits two Arrow requests of a client at a time, so spread the connections
  resources:
    requests: {cpu: 300m, memory: 1Gi}
    limits: {memory: 1Gi}
  nodeSelector: &services {ewallet/pool: services}

writer:
  storage: {size: 30Gi}
  resources:
    requests: {cpu: 750m, memory: 2Gi}
    limits: {memory: 2Gi}
  nodeSelector: *services

reader:
  storage: {size: 80Gi}
  resources:
    requests: {cpu: 400m, memory: 3Gi}
    limits: {memory: 3Gi}
  nodeSelector: *services

backup:
  storage: {size: 1Gi} # the copiers build the snapshots
  nodeSelector: *services

copier:
  storage: {size: 110Gi}
  resources:
    requests: {cpu: 900m, memory: 5Gi}
    limits: {memory: 5Gi}

nats:
  storage: {size: 900Gi} # at the peak, this lasts through 40 minutes without a backup
  resources:
    requests: {cpu: 14, memory: 24Gi}
    limits: {memory: 24Gi}
  goMemLimit: 20GiB # at the peak, all queues are at their limit: 4 GiB together
  nodeSelector: {ewallet/pool: nats}

groups:
  - {name: g0, serves: "0"}
  - {name: g1, serves: "1"}
  - {name: g2, serves: "2"}
  - {name: g3, serves: "3"}
  - {name: g4, serves: "4"}
  - {name: g5, serves: "5"}
  - {name: g6, serves: "6"}
  - {name: g7, serves: "7"}
  - {name: g8, serves: "8"}
  - {name: g9, serves: "9"}
  - {name: g10, serves: "10"}
  - {name: g11, serves: "11"}
  - {name: g12, serves: "12"}
  - {name: g13, serves: "13"}
  - {name: g14, serves: "14"}
  - {name: g15, serves: "15"}
  - {name: g16, serves: "16"}
  - {name: g17, serves: "17"}
  - {name: g18, serves: "18"}
  - {name: g19, serves: "19"}
  - {name: g20, serves: "20"}
  - {name: g21, serves: "21"}
  - {name: g22, serves: "22"}
  - {name: g23, serves: "23"}
  - {name: g24, serves: "24"}
  - {name: g25, serves: "25"}
  - {name: g26, serves: "26"}
  - {name: g27, serves: "27"}
  - {name: g28, serves: "28"}
  - {name: g29, serves: "29"}
  - {name: g30, serves: "30"}
  - {name: g31, serves: "31"}
