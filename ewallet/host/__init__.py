"""What a wallet uses of its own machine: the data folder, ports and child processes."""
