"""Checks of what clients receive and processes keep, against the auditor's books."""
