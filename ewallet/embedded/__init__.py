"""The whole wallet on one machine: `ewallet up` and its process supervisor."""
