"""The loops of the writer: one for each partition's queue and journal."""
