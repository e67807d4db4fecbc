"""Random and busy histories of one partition, with few enough ids that they often collide."""

from collections.abc import Sequence
from random import Random
from typing import Final, NamedTuple

from hypothesis import strategies as st

from contracts.coordination import COORDINATED, Coordination
from contracts.messages.commands import (
    AccountStatus,
    Caller,
    ChangeAccount,
    Command,
    LinkedTransfer,
    OpenAccount,
    PlaceHold,
    Transaction,
    Transfer,
    VoidHold,
)
from tests.reader.journal_writer import (
    AS_KNOWN_NOW,
    FAR_IDS,
    RECEIVERS,
    Advance,
    Cause,
    Credit,
    Incoming,
    Settle,
    Writer,
)
from tests.reader.transaction_events import TOO_MUCH, Expire, Proceed, Share
from tests.support.strategies import combinations_of

ACCOUNT_IDS: Final = ("issuer", "anna", "bert", "carl")
STRANGER_IDS: Final = ("nobody", "astray")
TRANSACTION_IDS: Final = tuple(f"t{number}" for number in range(12))

PROTOCOLS: Final = tuple(sorted(COORDINATED))
_CHOREOGRAPHY: Final = (Coordination.CHOREOGRAPHY,)
OWNERS: Final = ("", "shop", "rival")
REFERENCES: Final = ("", "", "Miete für März")
openings: Final = combinations_of(
    OpenAccount, ACCOUNT_IDS, ("USD", "USD", "EUR"), (0, 50, 1_000), OWNERS
)
changes: Final = combinations_of(
    ChangeAccount,
    (*ACCOUNT_IDS, "nobody"),
    (AS_KNOWN_NOW, AS_KNOWN_NOW, AS_KNOWN_NOW, 1),
    OWNERS,
    (1_000, 50, 0),
    (AccountStatus.OPEN, AccountStatus.OPEN, AccountStatus.FROZEN, AccountStatus.CLOSED),
)
transfers: Final = combinations_of(
    Transfer,
    (*ACCOUNT_IDS, "nobody"),
    (*ACCOUNT_IDS, *STRANGER_IDS, *FAR_IDS, *FAR_IDS, *RECEIVERS, *RECEIVERS),
    range(1, 61),
    ("USD", "USD", "USD", "EUR"),
    TRANSACTION_IDS,
    PROTOCOLS,
    REFERENCES,
    (None, None, None, Caller("shop", may_debit_any=False)),
)
goings_on: Final = combinations_of(Advance, range(3), range(12))
settlements: Final = combinations_of(Settle, (1, 2), (1, 2, 3, 9), (0, 0, 0, 1, 2, 5, 255))


def _credits(payer_id: str, currency: str) -> st.SearchStrategy[Transfer]:
    payee_ids = (*ACCOUNT_IDS, *ACCOUNT_IDS, "nobody")
    columns = (payee_ids, range(1, 61), (currency,), TRANSACTION_IDS, _CHOREOGRAPHY, REFERENCES)
    return combinations_of(Transfer, (payer_id,), *columns)


steps: Final = st.one_of(
    settlements,
    settlements,
    st.builds(Credit, _credits("remote", "USD")),
    goings_on,
    goings_on,
    combinations_of(
        Incoming,
        FAR_IDS[:1],
        (*ACCOUNT_IDS[:-1], *ACCOUNT_IDS[:-1], "nobody"),
        range(1, 61),
        TRANSACTION_IDS[:6],
        PROTOCOLS,
        range(6),
        REFERENCES,
    ),
)

LINKED_IDS: Final = tuple(f"x{number}" for number in range(8))
"""Ids of transactions."""
HOLD_IDS: Final = ("t0", "t1", "x0", "h" * 64)
"""Holds have their own namespace, so most of these are ids of transfers or transactions too."""


def _transaction(rng: Random, payer_id: str, transaction_id: str, hold_id: str = "") -> Transaction:
    account_ids = (*ACCOUNT_IDS[:-1], *FAR_IDS[: rng.randrange(2)])
    transfers = []
    for _ in range(rng.choice((1, 2, 3, 6))):
        payee_id = rng.choice([each for each in account_ids if each != payer_id])
        amount_minor = rng.choice((1, 2, 7, 10, 24, TOO_MUCH))
        transfers.append(
            LinkedTransfer(payer_id, payee_id, amount_minor, "USD", rng.choice(REFERENCES))
        )
        payer_id = rng.choice(account_ids)
    return Transaction(transaction_id, tuple(transfers), hold_id)


def transaction_cause(seed: int) -> Cause:
    """Return a cause of an event of a transaction or a hold."""
    rng = Random(seed)
    account_id, hold_id = rng.choice(ACCOUNT_IDS[:2]), rng.choice(HOLD_IDS)
    transaction_id, choice = rng.choice(LINKED_IDS), rng.randrange(4)
    content = Random(f"{account_id} {transaction_id} {rng.random() < 0.1}")  # most are retries
    request = _transaction(content, account_id, transaction_id, content.choice(("", *HOLD_IDS)))
    foreign = _transaction(Random(transaction_id), FAR_IDS[0], transaction_id)
    amount_minor = rng.choice((30, 30, 30, 40, TOO_MUCH))
    causes: list[Cause] = [
        request,
        PlaceHold(account_id, hold_id, amount_minor, choice * 10**12, rng.choice(REFERENCES)),
        Proceed(rng.randrange(3), choice),
        Share(foreign, choice),
        VoidHold(account_id, hold_id),
        Expire(account_id),
    ]
    return rng.choices(causes, (10, 8, 10, 6, 1, 1))[0]


sources: Final = st.one_of(
    st.tuples(
        st.sampled_from(("p1", "p2")),
        st.integers(0, 2),
        st.lists(st.integers(0, 9_999).map(transaction_cause), min_size=2, max_size=9),
    ),
    st.tuples(
        st.sampled_from(("p1", "p2")),
        st.integers(0, 2),
        st.lists(
            st.one_of(transfers, transfers, transfers, openings, changes), min_size=1, max_size=6
        ),
    ),
    st.tuples(st.sampled_from(("w", "")), st.integers(0, 2), st.lists(steps, max_size=9)),
)


class BatchSpec(NamedTuple):
    """A decided batch: its sender, ms since the last frame, and its transfers."""

    sender_id: str
    passed_ms: int
    transfers: list[Transfer]


class ReceivedSpec(NamedTuple):
    """A received batch: ms since the last frame, and the transfers of each range."""

    passed_ms: int
    ranges: list[list[Transfer]]


batched_transfers: Final = combinations_of(
    Transfer,
    (*ACCOUNT_IDS, "nobody"),
    (*ACCOUNT_IDS, *STRANGER_IDS, *RECEIVERS, *RECEIVERS, *RECEIVERS),
    range(1, 61),
    ("USD",),
    TRANSACTION_IDS,
    _CHOREOGRAPHY,
    REFERENCES,
)
batches: Final = st.builds(
    BatchSpec,
    st.sampled_from(("p1", "p2")),
    st.integers(0, 2),
    st.lists(batched_transfers, min_size=1, max_size=9),
)
ranges: Final = st.one_of(
    st.lists(_credits("remote", "USD"), min_size=1, max_size=5),
    st.lists(_credits("remote-two", "USD"), min_size=1, max_size=5),
    st.lists(_credits("remote", "EUR"), min_size=1, max_size=5),
)
received: Final = st.builds(
    ReceivedSpec, st.integers(0, 2), st.lists(ranges, min_size=1, max_size=3)
)
settling: Final = st.tuples(
    st.tuples(st.just(""), st.integers(0, 2), st.lists(settlements, min_size=1))
)
written_frames: Final = st.lists(
    st.one_of(
        st.lists(sources, min_size=1, max_size=4),
        st.lists(sources, min_size=1, max_size=4),
        batches,
        batches,
        received,
        settling,
    ),
    max_size=14,
)

OPENED: Final[list[Command]] = [
    OpenAccount("issuer", "USD", 1_000_000),
    *(OpenAccount(account_id, "USD", 50) for account_id in ACCOUNT_IDS[1:]),
]


def written(
    frames: Sequence[Sequence[tuple[str, int, Sequence[Cause]]] | BatchSpec | ReceivedSpec],
    partition: int = 0,
) -> Writer:
    """Return a writer that opened all accounts except for the last, and then wrote these frames."""
    writer = Writer(partition)
    writer.write([("p1", 1, OPENED[:-1])])
    for frame in frames:
        if isinstance(frame, BatchSpec):
            writer.write_batch(*frame)
        elif isinstance(frame, ReceivedSpec):
            writer.write_received(*frame)
        else:
            writer.write_if_any(frame)
    return writer


def transfer(
    payer: str,
    payee: str,
    amount: int,
    transaction_id: str,
    coordination: Coordination = Coordination.CHOREOGRAPHY,
) -> Transfer:
    return Transfer(payer, payee, amount, "USD", transaction_id, coordination)


def incoming(
    payee: str, amount: int, transaction_id: str, coordination: Coordination, choice: int = 0
) -> Incoming:
    """Return the next step of a transfer from another partition. Choice 0 succeeds."""
    return Incoming("far-1", payee, amount, transaction_id, coordination, choice)


def opened_writer() -> Writer:
    """Return a writer that has opened all accounts, as sequences 2 to 5."""
    writer = Writer()
    writer.write([("p1", 1, OPENED)])
    return writer


def busy_writer(transfer_count: int, *, per_frame: int = 7) -> Writer:
    """Return a writer with many transfers among a few accounts, some rejected or duplicated.

    Every fourth frame also moves money to and from other partitions, and leaves some of it on hold
    or in transit.
    """
    writer = opened_writer()
    for first in range(0, transfer_count, per_frame):
        numbers = range(first, min(first + per_frame, transfer_count))
        writer.write([("p1", first % 3, [_nth_transfer(number) for number in numbers])])
        if first // per_frame % 4 == 1:
            writer.write(_far_sources(first))
    return writer


def marketplace_writer(seed: int) -> Writer:
    """Return a writer with many transactions and holds, a few transfers, and changes of owner."""
    writer, rng = opened_writer(), Random(seed)
    for number in range(20):
        owner = OWNERS[number // 4 % len(OWNERS)]
        others: list[Cause] = [
            transfer("issuer", "anna", 9, f"t{number}"),
            ChangeAccount("anna", AS_KNOWN_NOW, owner, 1_000, AccountStatus.OPEN),
        ]
        causes = [transaction_cause(rng.getrandbits(32)) for _ in range(5)]
        writer.write([("p1", number % 2, causes), ("p2", 0, [others[number % 2]])])
    return writer


def _far_sources(first: int) -> list[tuple[str, int, list[Cause]]]:
    """Step sources between two command sources; some yield results for other senders."""
    out = [
        transfer("issuer", "far-1", 2, f"out-{first}-{protocol}", protocol)
        for protocol in PROTOCOLS
    ]
    back = [incoming("anna", 3, f"in-{first}-{protocol}", protocol) for protocol in PROTOCOLS]
    again: list[Cause] = [*out[:1], transfer("issuer", "anna", 1, f"near-{first}")]
    on: list[Cause] = [Advance(first + number, first) for number in range(3)]
    return [("p1", 1, [*out]), ("w", 0, [*back, *back, *on[:2]]), ("p2", 1, again), ("", 1, on)]


def _nth_transfer(number: int) -> Transfer:
    payee = ACCOUNT_IDS[1 + number % 3]
    if number % 11 == 5:
        return transfer("anna", "bert", 1_000_000, f"rejected-{number}")
    if number % 13 == 7:
        payee = ACCOUNT_IDS[1 + (number - 1) % 3]
        return transfer("issuer", payee, 1 + (number - 1) % 9, f"t{number - 1}")
    return transfer("issuer", payee, 1 + number % 9, f"t{number}")


def issuer_and_anna() -> Writer:
    """Return a writer that has opened two accounts, as sequences 2 and 3."""
    writer = Writer()
    writer.write([("p1", 1, [OpenAccount("issuer", "USD", 100), OpenAccount("anna", "USD", 0)])])
    return writer
