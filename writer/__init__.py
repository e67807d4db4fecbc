"""The write side: one deterministic state machine per partition turns commands into events."""
