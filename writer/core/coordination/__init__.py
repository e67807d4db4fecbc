"""The engine for orchestration, TCC and 2PC: the coordinator, and the branches that it drives."""
