"""The wallet's nats-server: its binary, configuration, accounts and permissions."""
