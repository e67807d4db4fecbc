"""Input and output types shared by the partition's and the coordinator's rules."""

from msgspec import Struct

from contracts.messages.commands import Command
from contracts.messages.steps import StepMessage

Message = Command | StepMessage


class Outgoing(Struct, frozen=True):
    """A message to another partition, sent once the events before it are durable."""

    partition: int
    message: StepMessage


class Blocked(Struct, frozen=True):
    """A message can't be decided yet: it needs an account that is locked."""

    account: int
    """The account's number."""
