"""The CLI, the embedded wallet (`ewallet up`), backups, audits and exports.

This package runs the services as subprocesses and talks to them over HTTP. Only operator commands
connect to NATS directly. It decides nothing: `audit` restates the money rules only to check them.
"""
