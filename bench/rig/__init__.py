"""The benchmark harness: starts, measures and stops the systems under test."""
