"""The command line, the embedded wallet of `ewallet up`, and backups.

This package starts the services as processes and talks to them over HTTP. Only backups connect to
NATS. It has no rules about money.
"""
