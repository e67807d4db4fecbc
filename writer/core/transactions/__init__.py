"""Atomic transactions, and the holds that they capture."""
