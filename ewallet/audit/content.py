"""The content of a transfer, on which all of its events must agree."""

from typing import NamedTuple, Protocol


class Content(NamedTuple):
    """What a client asked for."""

    from_account_id: str
    to_account_id: str
    amount_minor: int
    currency: str
    transaction_id: str
    reference: str


class HasContent(Protocol):
    """An event or command with the fields of `Content`."""

    @property
    def from_account_id(self) -> str: ...  # noqa: D102
    @property
    def to_account_id(self) -> str: ...  # noqa: D102
    @property
    def amount_minor(self) -> int: ...  # noqa: D102
    @property
    def currency(self) -> str: ...  # noqa: D102
    @property
    def transaction_id(self) -> str: ...  # noqa: D102
    @property
    def reference(self) -> str: ...  # noqa: D102


def content_of(transfer: HasContent) -> Content:
    """Return the content of an event or command."""
    return Content(
        transfer.from_account_id,
        transfer.to_account_id,
        transfer.amount_minor,
        transfer.currency,
        transfer.transaction_id,
        transfer.reference,
    )


def describe(content: Content) -> str:
    """Return a transfer's content for a finding."""
    reference = f", reference {content.reference!r}" if content.reference else ""
    return (
        f"{content.transaction_id} ({content.amount_minor} minor units of {content.currency} from"
        f" {content.from_account_id} to {content.to_account_id}{reference})"
    )
