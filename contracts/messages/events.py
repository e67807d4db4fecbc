"""Events: recorded facts, named in the past tense. A journal is a sequence of events.

Journals store tags and field order permanently: never reuse a tag, and only append fields.
`tests/journals` replays recorded journals of every format.

Each command produces one event, whether it is accepted or rejected. A command that is dropped for
lack of capacity, or by fencing, produces none, and the proxy resends it. Commands are decided in
order, except that others may overtake one that waits for a locked account. A duplicate step
produces no second event.
"""

from contracts.coordination import Coordination, Step
from contracts.messages.commands import AccountStatus
from contracts.messages.strict import StrictStruct
from contracts.rejections import Rejection


class _OfKey(StrictStruct, frozen=True):
    """The leading fields of events that carry only a transfer's idempotency key."""

    from_account_id: str
    transaction_id: str


class _OfTransfer(StrictStruct, frozen=True):
    """The leading fields of events that carry a transfer's content."""

    from_account_id: str
    to_account_id: str
    amount_minor: int
    currency: str
    transaction_id: str


class EpochOpened(StrictStruct, frozen=True, tag=0):
    """A writer took over the partition; the enclosing frame carries the new epoch."""

    writer_id: str
    fingerprint_key: bytes
    """Secret key for the partition's transfer fingerprints. The first epoch chooses it at random,
    and every later epoch carries it forward.
    """


class AccountOpened(StrictStruct, frozen=True, tag=1):
    """An account was opened, with a posted balance of 0."""

    account_id: str
    currency: str
    """As in all events, that of a custom asset includes its decimals: see `contracts.money`."""
    overdraft_limit_minor: int
    owner: str = ""
    """Name of the caller who may debit it; empty for none."""


class AccountOpenDeduplicated(StrictStruct, frozen=True, tag=2):
    """A duplicate of an earlier opening arrived; the original response is replayed."""

    account_id: str
    first_sequence: int


class AccountOpenRejected(StrictStruct, frozen=True, tag=3):
    """A request to open an account was rejected."""

    account_id: str
    reason: Rejection


class AccountChanged(StrictStruct, frozen=True, tag=13):
    """An account's settings were changed to these values."""

    account_id: str
    owner: str
    overdraft_limit_minor: int
    status: AccountStatus


class AccountChangeRejected(StrictStruct, frozen=True, tag=14):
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


class TransferForbidden(StrictStruct, frozen=True, tag=15):
    """A caller tried to pay from an account it does not own; nothing moved.

    The frame identifies the caller. The transfer's content is not stored, so that an unauthorised
    caller can't fill the journal. Older journals have a `TransferRejected` with ACCOUNT_NOT_OWNED
    instead.
    """


class TransferDeduplicated(_OfKey, frozen=True, tag=6):
    """A duplicate of a decided transfer arrived; the original response is replayed."""

    first_sequence: int


class TimestampClosed(StrictStruct, frozen=True, tag=12):
    """The closed timestamp advanced: no later event has an earlier time.

    A proxy requests this when a client queries a past balance and no event is later than that point
    in time.
    """


class TransferDeferred(StrictStruct, frozen=True, tag=19):
    """A transfer of a batch was not decided. Its key is unused, and the proxy resends it."""


# --- custom assets: in the journal of partition 0 ---


class AssetDefined(StrictStruct, frozen=True, tag=60):
    """A custom asset was defined. Its decimals never change."""

    code: str
    decimals: int


class AssetDefinitionDeduplicated(StrictStruct, frozen=True, tag=61):
    """A duplicate of an earlier definition arrived; the original response is replayed."""

    code: str
    first_sequence: int


class AssetDefinitionRejected(StrictStruct, frozen=True, tag=62):
    """A request to define an asset was rejected."""

    code: str
    reason: Rejection


# --- the outbox: in the payer's journal ---


class TransferSent(_OfTransfer, frozen=True, tag=16):
    """The amount left the payer for another partition, and the idempotency key is consumed.

    The transfer stays in the outbox until an `OutboxSettled` covers its offset.
    """

    receiver: int
    """The payee's partition."""
    offset: int
    """Position in the outbox for that partition. Offsets start at 0 and have no gaps."""
    reference: str = ""


class TransferReturned(_OfTransfer, frozen=True, tag=17):
    """The payee's partition rejected a credit, so the payer has the amount back.

    This is the transfer's outcome. The `OutboxSettled` that covers it follows in the same frame.
    """

    receiver: int
    offset: int
    debit_sequence: int
    """Sequence of the transfer's `TransferSent`."""
    reason: Rejection
    reference: str = ""


class OutboxSettled(StrictStruct, frozen=True, tag=18):
    """A range of transfers left the outbox. Those that were not returned are completed."""

    receiver: int
    end_offset: int
    """End of the range, exclusive. It starts where the previous one ended."""
    receiver_sequence: int
    """A sequence at which the receiver's journal includes the whole range."""


# --- the inbox: in the payee's journal ---


class CreditApplied(_OfTransfer, frozen=True, tag=23):
    """A transfer from another partition's outbox reached its payee."""

    sender: int
    """The payer's partition."""
    offset: int
    reference: str = ""


class CreditRejected(_OfTransfer, frozen=True, tag=24):
    """A transfer from another partition's outbox was rejected. The sender refunds the payer."""

    sender: int
    offset: int
    reason: Rejection
    reference: str = ""


# --- transfers that take steps: in the payer's journal ---


class TransferStarted(_OfTransfer, frozen=True, tag=7):
    """A cross-partition transfer started and consumed its idempotency key.

    With choreography the amount has left the payer. Otherwise nothing has moved yet.
    """

    coordination: Coordination
    reference: str = ""


class TransferAwaited(_OfKey, frozen=True, tag=8):
    """A duplicate of an unfinished transfer arrived. Its outcome resolves both requests."""


class TransferFinished(_OfKey, frozen=True, tag=9):
    """The payer's leg of a started transfer ended. This is the transfer's outcome.

    If `reason` is None the money moved. Otherwise the payer has what it had before.
    """

    step: Step
    """The step that ended it: a final step that was taken, or a first step that was rejected."""
    reason: Rejection | None


# --- transfers that take steps: in either journal ---


class StepTaken(StrictStruct, frozen=True, tag=10):
    """One leg of a transfer took a step. On the payer's leg, more steps follow."""

    step: Step
    from_account_id: str
    to_account_id: str
    amount_minor: int
    currency: str
    transaction_id: str
    reference: str = ""


class StepRejected(StrictStruct, frozen=True, tag=11):
    """The payee's leg permanently rejected its first step. Nothing moved there."""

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


class StepResponseRecorded(_OfKey, frozen=True, tag=21):
    """A step that the coordinator waited for was taken or rejected."""

    step: Step
    reason: Rejection | None


class CoordinationTimedOut(_OfKey, frozen=True, tag=22):
    """A leg did not respond in time, so the coordinator aborts both."""


Event = (
    EpochOpened
    | AccountOpened
    | AccountOpenDeduplicated
    | AccountOpenRejected
    | AccountChanged
    | AccountChangeRejected
    | AssetDefined
    | AssetDefinitionDeduplicated
    | AssetDefinitionRejected
    | TransferCompleted
    | TransferRejected
    | TransferForbidden
    | TransferDeduplicated
    | TransferDeferred
    | TransferSent
    | TransferReturned
    | OutboxSettled
    | CreditApplied
    | CreditRejected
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
