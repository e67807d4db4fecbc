"""What keeps a backup's location complete: the backup service, and new bases."""
