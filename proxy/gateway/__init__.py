"""The gateway: holds requests, sends their commands to writers, and queries readers.

Invariants:

- A batch has the outcomes of its serial order, unless other requests touch its accounts or
  cross-partition credits race for a maximum balance. Writers keep the order within a frame, and
  `batch_order` keeps it across frames.
"""
