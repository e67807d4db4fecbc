"""A process's own files about the past. They are sorted, never change, and repair themselves."""
