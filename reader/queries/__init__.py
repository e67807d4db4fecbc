"""Query handlers for one partition: current state from memory, history also from disk."""
