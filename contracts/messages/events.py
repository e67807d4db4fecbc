"""Events: recorded facts, in the past tense. A journal is a sequence of events and nothing else.

Journals keep tags and the order of fields for ever: never reuse a tag, only append fields. Recorded
journals of every format are replayed in `tests/journals`.

Each command causes one event, whether it is accepted or rejected. If there is no room for it, or
it is fenced off, it causes none, and the proxy sends it again. Commands are decided in order,
except that one may wait for a locked account while others pass it. A repeated step causes no second
event.
"""

from contracts.coordination import Coordination, Step
from contracts.messages.commands import AccountStatus
from contracts.messages.exact import Exact
from contracts.rejections import Rejection


class _Named(Exact, frozen=True):
    """The first fields of events that only name a transfer."""

    from_account_id: str
    transaction_id: str


class _OfTransfer(Exact, frozen=True):
    """The first fields of events that say what a transfer is."""

    from_account_id: str
    to_account_id: str
    amount_minor: int
    currency: str
    transaction_id: str


class EpochOpened(Exact, frozen=True, tag=0):
    """A writer took over the partition; the frame around it carries the new epoch."""

    writer_id: str
    fingerprint_key: bytes
    """Secret key of the partition's fingerprints of transfers. The first epoch chooses it at
    random, and every later one repeats it."""


class AccountOpened(Exact, frozen=True, tag=1):
    """An account was opened, with a posted balance of 0."""

    account_id: str
    currency: str
    overdraft_limit_minor: int
    owner: str = ""
    """Name of the caller who may debit it; empty for none."""


class AccountOpenDeduplicated(Exact, frozen=True, tag=2):
    """An opening was repeated with the same content and gets the first answer."""

    account_id: str
    first_sequence: int


class AccountOpenRejected(Exact, frozen=True, tag=3):
    """An opening was rejected."""

    account_id: str
    reason: Rejection


class AccountChanged(Exact, frozen=True, tag=13):
    """An account got these terms."""

    account_id: str
    owner: str
    overdraft_limit_minor: int
    status: AccountStatus


class AccountChangeRejected(Exact, frozen=True, tag=14):
    """A change of an account was rejected."""

    account_id: str
    reason: Rejection


class TransferCompleted(_OfTransfer, frozen=True, tag=4):
    """The amount left the payer and reached the payee, in one event."""

    reference: str = ""


class TransferRejected(_OfTransfer, frozen=True, tag=5):
    """A transfer was rejected; nothing moved."""

    reason: Rejection
    reference: str = ""


class TransferForbidden(Exact, frozen=True, tag=15):
    """A caller tried to pay from an account that is not its own; nothing moved.

    The frame names the caller. The transfer's content is not stored, so that a stranger can't fill
    the journal. Older journals have a `TransferRejected` with NOT_YOUR_ACCOUNT instead.
    """


class TransferDeduplicated(_Named, frozen=True, tag=6):
    """A transfer was repeated with the same content and gets the first answer."""

    first_sequence: int


class TimestampClosed(Exact, frozen=True, tag=12):
    """The journal's time moved on. No later event has an earlier time.

    A proxy asks for this if a client wants a past balance and no event is later.
    """


# --- transfers between partitions: in the payer's journal ---


class TransferStarted(_OfTransfer, frozen=True, tag=7):
    """A transfer to another partition was started, and its name is taken.

    With choreography the amount has left the payer. Otherwise nothing has moved yet.
    """

    coordination: Coordination
    reference: str = ""


class TransferAwaited(_Named, frozen=True, tag=8):
    """An unfinished transfer was repeated. Its outcome will answer both requests."""


class TransferFinished(_Named, frozen=True, tag=9):
    """The payer's side of a started transfer ended. This is the transfer's outcome.

    Without a reason the money moved. With one, the payer has what it had before.
    """

    step: Step
    """The step that ended it: a last step that was taken, or a first step that was rejected."""
    reason: Rejection | None


# --- transfers between partitions: in either journal ---


class StepTaken(Exact, frozen=True, tag=10):
    """One side of a transfer took a step. If it is the payer's side, more steps follow."""

    step: Step
    from_account_id: str
    to_account_id: str
    amount_minor: int
    currency: str
    transaction_id: str
    reference: str = ""


class StepRejected(Exact, frozen=True, tag=11):
    """The payee's side rejected its first step for ever. Nothing moved there."""

    step: Step
    from_account_id: str
    to_account_id: str
    amount_minor: int
    currency: str
    transaction_id: str
    reason: Rejection
    reference: str = ""


# --- in the coordinator's journal ---


class CoordinationBegun(_OfTransfer, frozen=True, tag=20):
    """The coordinator began to drive a transfer."""

    coordination: Coordination
    reference: str = ""


class StepResponseRecorded(_Named, frozen=True, tag=21):
    """A step that the coordinator waited for was taken or rejected."""

    step: Step
    reason: Rejection | None


class CoordinationTimedOut(_Named, frozen=True, tag=22):
    """A side did not answer in time. Both are asked to give up."""


Event = (
    EpochOpened
    | AccountOpened
    | AccountOpenDeduplicated
    | AccountOpenRejected
    | AccountChanged
    | AccountChangeRejected
    | TransferCompleted
    | TransferRejected
    | TransferForbidden
    | TransferDeduplicated
    | TransferStarted
    | TransferAwaited
    | TransferFinished
    | StepTaken
    | StepRejected
    | TimestampClosed
    | CoordinationBegun
    | StepResponseRecorded
    | CoordinationTimedOut
)
