"""Messages that the rules of partitions and of the coordinator take and return."""

from msgspec import Struct

from contracts.messages.commands import Command
from contracts.messages.steps import StepMessage

Message = Command | StepMessage


class Outgoing(Struct, frozen=True):
    """A message to another partition. It is sent when the events before it are durable."""

    partition: int
    message: StepMessage


class Blocked(Struct, frozen=True):
    """A message can't be decided yet: it needs an account that is locked."""

    account: int
    """The account's number."""
