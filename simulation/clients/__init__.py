"""The simulated clients, and the commands that they send."""
