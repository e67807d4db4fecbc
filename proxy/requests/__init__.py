"""Parsing and validation of requests into commands and queries. No I/O."""
