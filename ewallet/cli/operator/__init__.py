"""Operator subcommands, which need access to the NATS servers or the data folder."""
