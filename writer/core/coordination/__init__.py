"""The engine for orchestration, TCC and 2PC: the coordinator, and the legs that it drives."""
