"""The gateway: holds requests, sends their commands to writers, and queries readers."""
