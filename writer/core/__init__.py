"""The writer's pure core: commands come in, event frames go out."""
