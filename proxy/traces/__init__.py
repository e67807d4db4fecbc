"""Distributed traces: which requests are sampled, and the export of their spans (ADR 44)."""
