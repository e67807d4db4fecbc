"""Decodes, validates and combines the command and step frames in a partition's queue."""

import logging
from collections import deque
from collections.abc import Iterator, Sequence
from typing import Final

from contracts.identifiers import has_id_characters
from contracts.limits import (
    BATCH_FRAME_BYTES_MAX,
    BATCH_FRAME_TRANSFERS_MAX,
    COMMAND_BYTES_MAX,
    COMMAND_FRAME_COMMANDS_MAX,
    COMMIT_GROUP_COMMANDS_MAX,
    ID_LENGTH_MAX,
    MEMO_BYTES_MAX,
)
from contracts.memos import is_long, with_metadata_of
from contracts.messages.batches import InvalidBatchError, TransferBatch, columns_of, transfers_of
from contracts.messages.commands import (
    ChangeAccount,
    ClientCommand,
    Command,
    CountedRefund,
    DefineAsset,
    Force,
    ForcedRefund,
    LinkedTransfer,
    OpenAccount,
    PlaceHold,
    Refund,
    Terms,
    Transaction,
    Transfer,
    UpTo,
    VoidHold,
    weight_of,
)
from contracts.messages.frames import (
    STEP_FRAME,
    CommandFrame,
    FrameDecodeError,
    StepFrame,
    decode_commands,
)
from contracts.messages.steps import Credit, CreditRange
from contracts.money import is_asset_code, is_currency
from contracts.partitions import partition_name
from contracts.subjects import is_sender_id, step_subject
from infra.broker.port import StoredMessage
from writer.core.machine import (
    CreditCommitGroup,
    MessageCommitGroup,
    QueuedBatch,
    QueuedCredits,
    QueuedFrame,
)

_log = logging.getLogger(__name__)

_BUFFERED_FRAMES_MAX: Final = 1_024
_BUFFERED_BATCHES_MAX: Final = 8
"""Much lower than the limit on frames, because a batch takes several megabytes."""
BUFFERED_BYTES_MAX: Final = 4 * 1_024 * 1_024
"""Encoded size of the frames other than batches."""


class OncePerSecond(logging.Filter):
    """Rate-limits a logger, so that a flood of invalid messages can't fill the disk."""

    _next_s = 0.0

    def filter(self, record: logging.LogRecord) -> bool:
        """Return whether to emit the record."""
        passes = record.created >= self._next_s
        if passes:
            self._next_s = record.created + 1.0
        return passes


_log.addFilter(OncePerSecond())


Queued = QueuedFrame | QueuedBatch | QueuedCredits
CommitGroup = MessageCommitGroup | QueuedBatch | CreditCommitGroup
"""What is decided into one frame of the journal."""


def queued_frames(
    partition: int, messages: list[StoredMessage], *, needs_callers: bool = False
) -> Iterator[Queued]:
    """Yield the valid frames in `messages`. Drop the rest, with rate-limited logging.

    With `needs_callers`, also drop frames that contain a client command without a caller.
    """
    for message in messages:
        queued = queued_frame(partition, message)
        if queued is None:
            _log.error(
                "%s: queued message %s was dropped: only commands and steps belong there. Find out"
                " which program sends other messages",
                partition_name(partition),
                message.sequence,
            )
        elif needs_callers and _lacks_callers(queued):
            _log.error(
                "%s: commands of %s were dropped, because they name no caller. Set"
                " EWALLET_AUTH=1 for that proxy too",
                partition_name(partition),
                queued.frame.sender_id,
            )
        else:
            yield queued


def queued_frame(partition: int, message: StoredMessage) -> Queued | None:
    """Return the frame in a message, or None if no proxy or writer would have sent it.

    Steps are accepted only on their own subject, to which only writers may publish.
    """
    try:
        if message.subject == step_subject(partition):
            steps = queued_steps(
                message.sequence, STEP_FRAME.decode(message.data), len(message.data)
            )
            is_heavy = isinstance(steps, QueuedFrame) and steps.weight > COMMIT_GROUP_COMMANDS_MAX
            return None if is_heavy else steps
        frame = decode_commands(message.data)
        if isinstance(frame, TransferBatch):
            queued = QueuedBatch(message.sequence, frame, columns_of(frame), message.at_ns)
            is_valid = (
                is_sender_id(frame.sender_id)
                and len(message.data) <= BATCH_FRAME_BYTES_MAX
                and _are_memos(frame.memos)
            )
            return queued if is_valid else None
    except (FrameDecodeError, InvalidBatchError):
        return None
    # Other characters could give two transfers one fingerprint, and so create or destroy money.
    if not has_id_characters("".join(_ids_in(frame))):
        return None
    if not is_sender_id(frame.sender_id) or not all(map(_is_valid, frame.commands)):
        return None
    commands = QueuedFrame(
        message.sequence, frame, queued_ns=message.at_ns, size_bytes=len(message.data)
    )
    weight = commands.weight
    bytes_max = weight * COMMAND_BYTES_MAX + ID_LENGTH_MAX + 32
    fits = weight <= COMMAND_FRAME_COMMANDS_MAX and len(message.data) <= bytes_max
    return commands if fits else None


def queued_steps(
    sequence: int, frame: StepFrame, size_bytes: int = 0
) -> QueuedFrame | QueuedCredits:
    """Return a frame from another partition as it is buffered. Raise InvalidBatchError."""
    first = frame.steps[0]
    if isinstance(first, CreditRange):
        return QueuedCredits(frame, first, columns_of(first.transfers), size_bytes)
    return QueuedFrame(sequence, frame, size_bytes=size_bytes)


def _is_valid(command: Command) -> bool:
    if isinstance(command, Transfer):
        return bool(command.coordination) and (not command.memo or _are_memos([command.memo]))
    if isinstance(command, OpenAccount):
        return is_currency(command.currency) and _are_memos([command.memo])
    if isinstance(command, DefineAsset):
        return is_asset_code(command.code)
    if isinstance(command, Transaction):
        return _is_valid_transaction(command)
    return not isinstance(command, PlaceHold | ChangeAccount) or _are_memos([command.memo or ""])


def _are_memos(memos: Sequence[str]) -> bool:
    """Return whether no memo has too many bytes. Decoding counts only characters."""
    return (
        max(map(len, memos), default=0) <= MEMO_BYTES_MAX // 4
        or max(map(len, map(str.encode, memos))) <= MEMO_BYTES_MAX
    )


def _is_valid_transaction(command: Transaction) -> bool:
    first, *others = (each.memo for each in command.transfers)
    # An entry has its own transfer's reference, and the metadata of the first.
    memos = [first, *(with_metadata_of(first, each) for each in others)]
    if any(map(is_long, others)) or not _are_memos(memos):
        return False
    terms = command.terms
    if terms is None:
        return True
    if command.hold_id and not isinstance(terms, Force):
        return False
    return _has_valid_terms(command.transfers, terms)


def _has_valid_terms(transfers: tuple[LinkedTransfer, ...], terms: Terms) -> bool:
    if isinstance(terms, CountedRefund) and not (
        len(terms.exempt_minor) == len(terms.received_minor) == len(transfers)
    ):
        return False
    if isinstance(terms, ForcedRefund) and len(transfers) > 1:
        return False
    if isinstance(terms, Refund):
        return len(terms.paid_minor) == len(transfers) and not terms.refunded_minor
    if len(transfers) > 1:
        return False
    return isinstance(terms, Force) or terms == UpTo(transfers[0].amount_minor)


def _ids_in(frame: CommandFrame) -> list[str]:
    ids: list[str] = []
    for each in frame.commands:
        if isinstance(each, Transfer):
            ids += (each.from_account_id, each.to_account_id, each.transaction_id)
        elif isinstance(each, Transaction):
            ids += (each.transaction_id, each.hold_id)
            if isinstance(each.terms, Refund):
                ids += (each.terms.from_account_id, each.terms.transaction_id)
            for transfer in each.transfers:
                ids += (transfer.from_account_id, transfer.to_account_id)
        elif isinstance(each, PlaceHold):
            ids += (each.account_id, each.hold_id, each.replaces)
        elif isinstance(each, VoidHold):
            ids += (each.account_id, each.hold_id)
        else:
            ids.append(each.routing_account_id)
    return ids


def _lacks_callers(queued: Queued) -> bool:
    frame = queued.frame
    if isinstance(frame, TransferBatch):
        return frame.caller is None
    return isinstance(frame, CommandFrame) and any(
        isinstance(command, ClientCommand) and command.caller is None for command in frame.commands
    )


def is_buffer_full(frames: Sequence[Queued]) -> bool:
    """Return whether a leader must stop taking frames, which applies backpressure to its queue."""
    sizes = [each.size_bytes for each in frames if not isinstance(each, QueuedBatch)]
    batch_count = len(frames) - len(sizes)
    return (
        len(frames) > _BUFFERED_FRAMES_MAX
        or batch_count > _BUFFERED_BATCHES_MAX
        or sum(sizes) > BUFFERED_BYTES_MAX
    )


def next_commit_group(frames: deque[Queued]) -> CommitGroup:
    """Pop one batch, ranges of credits, or leading frames up to COMMIT_GROUP_COMMANDS_MAX."""
    first = frames.popleft()
    if isinstance(first, QueuedBatch):
        return first
    if isinstance(first, QueuedCredits):
        return _take_credits(first, frames)
    commit_group, count = [first], first.weight
    while frames and isinstance(frame := frames[0], QueuedFrame):
        count += frame.weight
        if count > COMMIT_GROUP_COMMANDS_MAX:
            break
        commit_group.append(frame)
        frames.popleft()
    return MessageCommitGroup(commit_group)


def queued_since_ns(commit_group: CommitGroup) -> int:
    """Return when the queue stored the first frame of commands, Unix ns; 0 if there is none."""
    if isinstance(commit_group, QueuedBatch):
        return commit_group.queued_ns
    if isinstance(commit_group, MessageCommitGroup):
        for frame in commit_group.frames:
            if frame.queued_ns:
                return frame.queued_ns
    return 0


def _take_credits(first: QueuedCredits, frames: deque[Queued]) -> CreditCommitGroup:
    """Pop the waiting ranges of all senders, up to the size of a batch, in each sender's order."""
    commit_group, others = [first], list[Queued]()
    count, size = first.credits.transfers.count, first.credits.transfers.size
    passed = set[int]()  # senders with an earlier message that stays in the buffer
    for queued in frames:
        if isinstance(queued, QueuedCredits):
            transfers = queued.credits.transfers
            if (
                queued.credits.sender not in passed
                and count + transfers.count <= BATCH_FRAME_TRANSFERS_MAX
                and (larger := size + transfers.size) <= BATCH_FRAME_BYTES_MAX
            ):
                commit_group.append(queued)
                count, size = count + transfers.count, larger
                continue
            passed.add(queued.credits.sender)
        elif isinstance(queued.frame, StepFrame):
            passed.update(step.sender for step in queued.frame.steps if isinstance(step, Credit))
        others.append(queued)
    frames.clear()
    frames.extend(others)
    return CreditCommitGroup(commit_group)


def parts_of(queued: QueuedBatch) -> list[QueuedFrame]:
    """Split a batch into ordinary command frames."""
    sender_id, first_number = queued.frame.sender_id, queued.frame.first_number
    commands: list[Command] = [*transfers_of(queued.frame)]
    size = COMMAND_FRAME_COMMANDS_MAX // max(map(weight_of, commands))
    return [
        QueuedFrame(
            queued.sequence,
            CommandFrame(sender_id, first_number + at, commands[at : at + size]),
            is_part=True,
        )
        for at in range(0, len(commands), size)
    ]
