"""The position of `ewallet webhooks` in the feed, including within a page.

The feed has a cursor only for each page. A count of the events after it would not do, because a
page that is read again may interleave the partitions differently, or leave events to a later page.
So the file `<cursor file>.delivered` lists their ids, below the cursor that they follow. It is
ignored with any other cursor, so an operator who goes back gets every event again.
"""

from pathlib import Path
from typing import Final

import click

from ewallet.cli.events.cursor import StoredCursor, unusable_file_error
from ewallet_client.types import EventPage
from infra.storage.checked_file import new_file

_START: Final = "start"


class DeliveryProgress:
    """A stored cursor, and the events after it that have been delivered."""

    def __init__(self, stored: StoredCursor, cursor_file: Path) -> None:
        """Raise click.ClickException if the file can't be read."""
        self.stored = stored
        self._path = cursor_file.with_name(f"{cursor_file.name}.delivered")
        try:
            lines = self._path.read_text(errors="replace").split()
        except FileNotFoundError:
            lines = []
        except OSError as error:
            raise unusable_file_error(error) from error
        is_current = lines[:1] == [stored.cursor or _START]
        self.delivered_ids = set(lines[1:] if is_current else ())

    def finish(self, page: EventPage) -> None:
        """Store the cursor after a page that has been handled."""
        self.stored.advance(page["cursor"])
        self.delivered_ids -= {event["id"] for event in page["events"]}
        self.save()

    def save(self) -> None:
        """Store `delivered_ids` durably."""
        lines = [self.stored.cursor or _START, *sorted(self.delivered_ids)]
        try:
            if self.delivered_ids:
                with new_file(self._path) as file:
                    file.writelines(f"{line}\n".encode() for line in lines)
            else:
                self._path.unlink(missing_ok=True)
        except OSError as error:
            raise click.ClickException(f"The cursor can't be stored: {error}") from error
