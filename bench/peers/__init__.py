"""Baselines: what a team would build without the wallet, measured under the same load."""
