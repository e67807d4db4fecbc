"""Measures one group of a large wallet under its full share of the load (weak scaling).

- `load`: the wallet's requests, and the share of each that reaches the group
- `services`: the group's real processes, on real NATS servers
- `peers`: the other groups and the proxies, which the benchmark plays
- `pace`: sends a stage its share on a schedule, and then as much as it takes
- `progress`: computes a stage's limit, backlog and latency
- `stages`: measures those of `writer`, `followers`, `backup`, `proxy` and `route` in turn
- `sizes`: the writer's limit and the latencies, by the size of a request
- `check`: compares the played peers with real ones
"""
