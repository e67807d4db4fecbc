"""The broker port in memory, for tests and simulations."""
