"""What a wallet uses of its own machine: the data folder, ports and child processes.

Invariants:

- A data folder has the old wallet or the complete result of a split. One rename commits it, and
  whoever locks the folder next finishes the swap (`split_draft`, `data_folder`).
- An unexpected error neither ends a supervisor nor disables one of its checks (`error_boundary`).
"""
