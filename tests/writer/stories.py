"""Table-driven scenarios for one partition: one command per line, with its expected outcome.

    open alice USD 100 [owner]                       the overdraft limit is 100
    change alice@1 owner 100 frozen                  alice's latest settings date from event 1
    change alice@1 * * frozen                        her owner and her limit stay as they are
    move t1 alice bob 10 USD [memo]

Before a command, `ann:` names the caller. The caller `bank:` may debit every account. Without a
name, authentication is off.
"""

import shlex
from collections import defaultdict

from msgspec.structs import replace

from contracts.messages.commands import (
    AccountStatus,
    Caller,
    ChangeAccount,
    ClientCommand,
    OpenAccount,
    Transfer,
)
from contracts.messages.events import (
    AccountChanged,
    AccountChangeRejected,
    AccountOpenDeduplicated,
    AccountOpened,
    AccountOpenRejected,
    EpochOpened,
    Event,
    TransferCompleted,
    TransferDeduplicated,
    TransferDeferred,
    TransferForbidden,
    TransferRejected,
    TransferSent,
)
from contracts.slot_map import SlotMap
from writer.core.accounts.fingerprints import FINGERPRINT_KEY_BYTES
from writer.core.partition import PartitionRules
from writer.core.rules import AwaitsOutcome

_OUTCOMES: dict[type[Event], str] = {
    AccountOpened: "accepted",
    AccountChanged: "accepted",
    TransferCompleted: "accepted",
    TransferSent: "sent",
    TransferDeferred: "deferred",
    TransferForbidden: "account_not_owned",
}


def outcome(event: Event) -> str:
    match event:
        case AccountOpenDeduplicated() | TransferDeduplicated():
            return f"repeated@{event.first_sequence}"
        case AccountOpenRejected() | AccountChangeRejected() | TransferRejected():
            return event.reason.name.lower()
        case _:
            return _OUTCOMES[type(event)]


def command(words: list[str]) -> ClientCommand:
    match words:
        case [who, *rest] if who.endswith(":"):
            name = who.removesuffix(":")
            return replace(command(rest), caller=Caller(name, may_debit_any=name == "bank"))
        case ["open", account_id, currency, limit, *owner]:
            return OpenAccount(account_id, currency, int(limit), "".join(owner))
        case ["change", known, owner, limit, status]:
            account_id, sequence = known.split("@")
            return ChangeAccount(
                account_id,
                int(sequence),
                None if owner == "*" else owner,
                None if limit == "*" else int(limit),
                AccountStatus[status.upper()],
            )
        case ["move", transaction_id, payer, payee, amount, currency, *memo]:
            transfer = Transfer(payer, payee, int(amount), currency, transaction_id)
            return replace(transfer, memo="".join(memo))
        case _:
            raise AssertionError(words)


def check(story: str, partition: PartitionRules | None = None) -> None:
    """Run a story: each line is a command with its expected outcome, or `show account=posted …`.

    Sequences are counted from 1, one for each command.
    """
    partition = partition or PartitionRules(0, SlotMap(1))
    partition.evolve(EpochOpened("writer", b"k" * FINGERPRINT_KEY_BYTES), 0, 0)
    partition.outcomes.known = defaultdict(bytes)
    sequence = 0
    for line in filter(None, (line.strip() for line in story.splitlines())):
        words = shlex.split(line, comments=True)
        if words[0] == "show":
            for claim in words[1:]:
                account_id, posted = claim.split("=")
                number = partition.accounts.numbers[account_id]
                assert partition.accounts.posted_minor[number] == int(posted), line
            continue
        event = partition.decide(command(words[:-1]))
        if isinstance(event, AwaitsOutcome):
            assert words[-1] == "awaited", line
            continue
        assert isinstance(event, Event), "nothing waits here"
        sequence += 1
        partition.evolve(event, sequence, 0)
        assert outcome(event) == words[-1], line
