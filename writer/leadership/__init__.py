"""Lease-based leader election: which writer leads which partition."""
