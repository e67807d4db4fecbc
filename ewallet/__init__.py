"""The CLI, the embedded wallet (`ewallet up`), backups and the event feed.

This package runs the services as subprocesses and talks to them over HTTP. Only operator commands
connect to NATS directly. It contains no ledger rules.
"""
