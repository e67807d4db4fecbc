"""Decides which writer leads which partition, and tells this process when to lead."""
