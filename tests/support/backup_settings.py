"""The settings without which no writer starts."""

from pathlib import Path


def backup_in(folder: Path) -> dict[str, str]:
    """Return the variables for a backup in a folder, which is created with its secret."""
    location = folder / "backup"
    location.mkdir(parents=True, exist_ok=True)
    secret = folder / "backup-secret"
    secret.write_text("s" * 32)
    return {"EWALLET_BACKUP": str(location), "EWALLET_BACKUP_SECRET_FILE": str(secret)}
