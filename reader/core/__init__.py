"""The read side's pure core: event frames in, rows and results out."""
