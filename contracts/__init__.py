"""Contracts shared by the proxy, writer and reader: pure types, codecs, names and limits.

This package imports none of the services, and nothing that touches a clock, the network or the
environment.
"""
