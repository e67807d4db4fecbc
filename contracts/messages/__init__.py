"""Messages between the processes of a wallet, and their encoding.

Invariants:

- Stored numbers and the order of fields never change. The tests replay recorded journals of every
  released format, and docs/reference/compatibility.md lists what else a release must keep.
"""
