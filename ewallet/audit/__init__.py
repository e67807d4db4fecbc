"""Replay and verify journals without trusting the servers that wrote them (ADR 41).

This package shares decoding and `contracts.postings` with the wallet, and has its own rules.
"""
