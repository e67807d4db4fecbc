"""What all service processes share: settings, startup, quarantine and shutdown."""
