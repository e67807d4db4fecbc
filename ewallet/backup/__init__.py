"""A wallet's history outside its services: read from NATS or a file, backed up and restored.

Invariants:

- Nothing is in flight at a split, and all its events have one timestamp, later than every earlier
  event.
- A restore or split never changes the old wallet's journals, nor what its backup has of them.
- `History.frames` yields the past that forks inherit only once.
"""
