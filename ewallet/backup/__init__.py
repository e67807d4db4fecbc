"""A wallet's history outside its services: read from NATS or a file, backed up and restored."""
