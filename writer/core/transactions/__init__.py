"""Atomic transactions: the checks, each partition's share, and the driver."""
