"""Access control: authentication, authorisation and per-caller quotas."""
