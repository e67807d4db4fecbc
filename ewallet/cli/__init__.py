"""The `ewallet` command, with one module per group of subcommands."""
