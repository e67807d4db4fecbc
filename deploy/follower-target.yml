# For prometheus.yml. Only backup.yml mounts it, so a wallet without a follower has no such target.
- targets: ["follower:9465"]
