"""The wallet's HTTP server. It holds each transfer request open until the result arrives.

Invariants:

- Buffers whose items clients can make large are bounded in bytes: receive buffers, pages in flight
  and unsent responses. docs/operate/cluster.md lists the limits.
- The console and `/docs` use only relative URLs, so a reverse proxy may add a path prefix.
"""
