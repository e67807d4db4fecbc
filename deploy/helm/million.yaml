# A layout for a peak of a million transfers a second, in Arrow requests of 200,000. It has never
# been installed: read "One group among 64" in docs/benchmarks.md first.
#
#   helm install wallet deploy/helm/ewallet --values deploy/helm/million.yaml --values wallet.yaml
#
# Your wallet.yaml names the image and the bucket. Label fifteen hosts in one zone:
#
#   hosts  label                  cores  memory   local NVMe  network
#   3      ewallet/pool=nats      32     32 GiB   1 TB        25 Gbit/s
#   12     ewallet/pool=services  16     128 GiB  2 TB        10 Gbit/s
#
# Volumes and memory are computed for 4 million accounts and 3.6 billion batched transfers: one hour
# at that rate. History is never deleted, so multiply the services' sizes for more.

partitions: 64

proxy:
  replicas: 64 # each admits two Arrow requests of a client at a time, so spread the connections
  extraEnv: # Helm replaces lists: if wallet.yaml has a `proxy.extraEnv`, repeat this entry there
    - {name: EWALLET_ARROW_TRANSFERS, value: "200000"}
  resources:
    requests: {cpu: 300m, memory: 2Gi}
    limits: {memory: 2Gi}
  nodeSelector: &services {ewallet/pool: services}

writer:
  storage: {size: 15Gi}
  resources:
    requests: {cpu: 600m, memory: 1536Mi}
    limits: {memory: 1536Mi}
  nodeSelector: *services

reader:
  storage: {size: 40Gi}
  resources:
    requests: {cpu: 250m, memory: 2Gi}
    limits: {memory: 2Gi}
  nodeSelector: *services

backup:
  storage: {size: 1Gi} # the copiers build the snapshots
  nodeSelector: *services

copier:
  storage: {size: 55Gi}
  resources:
    requests: {cpu: 600m, memory: 4Gi}
    limits: {memory: 4Gi}

nats:
  storage: {size: 900Gi} # at the peak, this lasts through 40 minutes without a backup
  resources:
    requests: {cpu: 24, memory: 28Gi}
    limits: {memory: 28Gi}
  goMemLimit: 24GiB # at the peak, all queues are at their limit: 8 GiB together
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
  - {name: g32, serves: "32"}
  - {name: g33, serves: "33"}
  - {name: g34, serves: "34"}
  - {name: g35, serves: "35"}
  - {name: g36, serves: "36"}
  - {name: g37, serves: "37"}
  - {name: g38, serves: "38"}
  - {name: g39, serves: "39"}
  - {name: g40, serves: "40"}
  - {name: g41, serves: "41"}
  - {name: g42, serves: "42"}
  - {name: g43, serves: "43"}
  - {name: g44, serves: "44"}
  - {name: g45, serves: "45"}
  - {name: g46, serves: "46"}
  - {name: g47, serves: "47"}
  - {name: g48, serves: "48"}
  - {name: g49, serves: "49"}
  - {name: g50, serves: "50"}
  - {name: g51, serves: "51"}
  - {name: g52, serves: "52"}
  - {name: g53, serves: "53"}
  - {name: g54, serves: "54"}
  - {name: g55, serves: "55"}
  - {name: g56, serves: "56"}
  - {name: g57, serves: "57"}
  - {name: g58, serves: "58"}
  - {name: g59, serves: "59"}
  - {name: g60, serves: "60"}
  - {name: g61, serves: "61"}
  - {name: g62, serves: "62"}
  - {name: g63, serves: "63"}
