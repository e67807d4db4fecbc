"""The writer's I/O shell: one loop per partition, between its queue and its journal."""
