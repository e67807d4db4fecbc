"""Measures a whole wallet under Arrow batches, as `make million` does.

- `plan`: the three loads, and the settings of a run
- `resources`: checks the free memory and disk first
- `requests`: builds every request before the clock starts
- `sender`: sends the requests, and checks their outcomes
- `meter`: the CPU time, disk writes and memory of the wallet's processes
- `run`: one run on a new wallet, with its checks
- `progress`: shows how far a step has come
"""
