"""The status of the wallet: the writer and readers of each partition, and what is missing."""

from collections.abc import Sequence
from typing import Annotated, Final, TypedDict

from msgspec import Meta, Struct

from contracts.messages.status import (
    ProxyStatus,
    ReaderStatus,
    WriterCoordinator,
    WriterPartition,
    WriterStatus,
)
from contracts.partitions import COORDINATOR
from infra.runtime.memory import MEMORY_PERCENT_MAX
from proxy.problems import FieldProblem
from proxy.requests.instants import format_instant
from proxy.responses.metrics import MetricsSummary
from proxy.responses.representations import Timestamp

TipHash = Annotated[
    str,
    Meta(
        description="Hash of the frame at `sequence`, hexadecimal. It is the same in all processes."
    ),
]


class WriterOverview(TypedDict):
    """The writer that leads a partition."""

    id: str
    epoch: int
    sequence: Annotated[int, Meta(description="Sequence of the last durable event.")]
    accounts: int
    tip_hash: TipHash


class ReaderOverview(TypedDict):
    """A reader that follows a partition."""

    id: str
    sequence: Annotated[int, Meta(description="Sequence of the last event that it knows.")]
    stored_sequence: Annotated[int, Meta(description="Sequence of the last event in its store.")]
    lag_frames: Annotated[int, Meta(description="Frames that it has received and not read yet.")]
    accounts: int
    tip_hash: TipHash
    unchained_frames: Annotated[
        int,
        Meta(
            description=(
                "Frames that it has ignored since its start, because they did not follow the tip. A"
                " deposed writer can send such frames."
            )
        ),
    ]


Standbys = Annotated[
    list[str], Meta(description="Ids of the writers that could take over at once.")
]
OldestUnfinished = Annotated[
    Timestamp | None, Meta(description="Start of the oldest unfinished transfer.")
]


class PartitionOverview(TypedDict):
    """The status of a partition. Without a writer, `writer` is null."""

    partition: int
    writer: WriterOverview | None
    standbys: Standbys
    unfinished: Annotated[
        int | None,
        Meta(description="Unfinished transfers that started here; null without a writer."),
    ]
    oldest_unfinished_at: OldestUnfinished
    readers: list[ReaderOverview]


class CoordinatorOverview(TypedDict):
    """The status of a coordinator, which drives transfers between partitions."""

    name: str
    writer: Annotated[str, Meta(description="Id of the writer that runs it.")]
    standbys: Standbys
    epoch: int
    sequence: Annotated[int, Meta(description="Sequence of the last durable event.")]
    unfinished: Annotated[int, Meta(description="Transfers that it drives now.")]
    oldest_unfinished_at: OldestUnfinished


class Overview(TypedDict):
    """The status of the wallet as one proxy process sees it."""

    missing: Annotated[
        list[FieldProblem], Meta(description="Missing or faulty parts, and what to do about them.")
    ]
    is_connected: Annotated[bool, Meta(description="Whether this proxy is connected to NATS.")]
    memory_percent: Annotated[
        dict[str, int],
        Meta(
            description=(
                "Used part of the memory of each writer and reader. From 90 on no account can be"
                " opened."
            )
        ),
    ]
    partitions: list[PartitionOverview]
    coordinators: list[CoordinatorOverview]


class StatusResponse(Overview):
    """The status of the wallet, and its throughput."""

    at: Annotated[Timestamp, Meta(description="Time of the answer, by the proxy's clock.")]
    metrics: Annotated[
        MetricsSummary | None,
        Meta(description="Since an earlier answer; null if there was none lately."),
    ]


class Healthy(TypedDict):
    """The process runs."""

    status: str


class Ready(TypedDict):
    """Transfers can be made, though perhaps not in all partitions or ways."""

    status: Annotated[str, Meta(description="`ready`, or `degraded` if anything is missing.")]
    missing: list[FieldProblem]


class GatewayStatus(Struct, frozen=True):
    """The status reports of all processes that answered."""

    writers: list[WriterStatus]
    readers: list[ReaderStatus]
    is_connected: bool
    """Whether this proxy process is connected to NATS."""
    proxies: list[ProxyStatus] = []

    @property
    def memory_percent(self) -> dict[str, int]:
        """Used part of the memory of each writer and reader, by id."""
        writers = {each.id: each.memory_percent for each in self.writers}
        return writers | {each.id: each.memory_percent for each in self.readers}

    @property
    def is_full(self) -> bool:
        """Whether a writer or reader has hardly any memory left."""
        return max(self.memory_percent.values(), default=0) >= MEMORY_PERCENT_MAX


def partition_overviews(
    partition_count: int, writers: Sequence[WriterStatus], readers: Sequence[ReaderStatus]
) -> list[PartitionOverview]:
    """Return the status of each partition.

    If two writers say that they lead a partition, the later epoch counts.
    """
    found: list[PartitionOverview] = [
        {
            "partition": partition,
            "writer": None,
            "standbys": _standbys(partition, writers),
            "unfinished": None,
            "oldest_unfinished_at": None,
            "readers": [],
        }
        for partition in range(partition_count)
    ]
    led = [(writer.id, each) for writer in writers for each in writer.partitions]
    for writer_id, each in sorted(led, key=lambda pair: pair[1].epoch):
        shown = found[each.partition]
        shown["writer"] = {
            "id": writer_id,
            "epoch": each.epoch,
            "sequence": each.sequence,
            "accounts": each.accounts,
            "tip_hash": each.tip_hash,
        }
        shown["unfinished"], shown["oldest_unfinished_at"] = each.unfinished, _oldest(each)
    for reader in readers:
        for followed in reader.partitions:
            found[followed.partition]["readers"].append(
                {
                    "id": reader.id,
                    "sequence": followed.sequence,
                    "stored_sequence": followed.stored_sequence,
                    "lag_frames": followed.lag_frames,
                    "accounts": followed.accounts,
                    "tip_hash": followed.tip_hash,
                    "unchained_frames": followed.unchained_frames,
                }
            )
    return found


def coordinator_overviews(writers: Sequence[WriterStatus]) -> list[CoordinatorOverview]:
    """Return the status of each coordinator. Of two leaders, the one of the later epoch counts."""
    run = [(writer.id, each) for writer in writers for each in writer.coordinators]
    found: dict[str, CoordinatorOverview] = {
        each.name: {
            "name": each.name,
            "writer": writer_id,
            "standbys": _standbys(COORDINATOR, writers),
            "epoch": each.epoch,
            "sequence": each.sequence,
            "unfinished": each.unfinished,
            "oldest_unfinished_at": _oldest(each),
        }
        for writer_id, each in sorted(run, key=lambda pair: pair[1].epoch)
    }
    return [found[name] for name in sorted(found)]


def _standbys(partition: int, writers: Sequence[WriterStatus]) -> list[str]:
    return sorted(writer.id for writer in writers if partition in writer.standing_by)


def _oldest(partition: WriterPartition | WriterCoordinator) -> str | None:
    return format_instant(partition.oldest_started_at_ms) if partition.unfinished else None


def wallet_overview(partition_count: int, status: GatewayStatus) -> Overview:
    """Return the status of the wallet."""
    partitions = partition_overviews(partition_count, status.writers, status.readers)
    coordinators = coordinator_overviews(status.writers)
    return {
        "missing": _missing_parts(partitions, coordinators, status)
        if status.is_connected
        else [_missing("broker", "not_connected")],
        "is_connected": status.is_connected,
        "memory_percent": status.memory_percent,
        "partitions": partitions,
        "coordinators": coordinators,
    }


def is_ready(overview: Overview) -> bool:
    """Return whether transfers can be made in every partition that is not rejected.

    Some faults are no reason to send clients away from the whole wallet. A rejected partition waits
    for an operator. Without the coordinator, the default way of transfers still works. The wallet
    also goes on without one of three NATS servers, and with a wrong clock.
    """
    missing = overview["missing"]
    rejected = {each["field"] for each in missing if each["code"] == "rejected"} - {_COORDINATOR}
    stops = {each["field"] for each in missing if each["code"] in _STOPPING} - {_COORDINATOR}
    return stops <= rejected and len(rejected) < len(overview["partitions"])


_COORDINATOR: Final = "coordinator"
_STOPPING: Final = frozenset({"not_connected", "no_writer", "no_reader", "no_keys"})

_DETAILS: Final = {
    "not_connected": "This proxy has no connection to NATS. Check that NATS runs.",
    "no_writer": "It has no writer. Check that a writer runs.",
    "no_reader": "It has no reader. Check that a reader runs.",
    "rejected": "Its journal is damaged, or a bug stopped it. The writers' logs say what to do.",
}

_SEE_STATUS: Final = "`ewallet status` says more, with a key that has the scope `monitor`."


def without_addresses(missing: Sequence[FieldProblem]) -> list[FieldProblem]:
    """Return the missing parts as any client may see them. Faults of NATS name its servers."""
    return [
        each if each["code"] in _DETAILS else {**each, "detail": _SEE_STATUS} for each in missing
    ]


def token_keys_problem(load_error: str, *, has_keys: bool) -> FieldProblem:
    """Describe a failure to load the issuer's JWKS. A proxy without any keys is not ready."""
    effect = "Keys loaded earlier are still in use" if has_keys else "Requests with tokens get 503"
    return {
        "field": "tokens",
        "code": "stale_keys" if has_keys else "no_keys",
        "detail": f"This proxy could not load the issuer's keys: {load_error}. {effect}. Check"
        " EWALLET_JWT_KEYS and https_proxy.",
    }


def _missing(field: str, code: str) -> FieldProblem:
    return {"field": field, "code": code, "detail": _DETAILS[code]}


def _missing_parts(
    partitions: Sequence[PartitionOverview],
    coordinators: Sequence[CoordinatorOverview],
    status: GatewayStatus,
) -> list[FieldProblem]:
    writers = status.writers
    rejected = {partition for writer in writers for partition in writer.rejected}
    missing: list[FieldProblem] = []
    for part in partitions:
        name = f"partition.{part['partition']}"
        if part["writer"] is None:
            is_rejected = part["partition"] in rejected and not part["standbys"]
            missing.append(_missing(name, "rejected" if is_rejected else "no_writer"))
        if not part["readers"]:
            missing.append(_missing(name, "no_reader"))
    if not coordinators:
        missing.append(
            _missing(_COORDINATOR, "rejected" if COORDINATOR in rejected else "no_writer")
        )
    faults = {("nats", "server_fault", fault) for each in writers for fault in each.nats_faults}
    faults |= {("clock", "wrong_time", each.clock_fault) for each in writers if each.clock_fault}
    if status.is_full:
        faults.add(("memory", "nearly_full", _too_full(status)))
    for field, code, detail in sorted(faults):
        missing.append({"field": field, "code": code, "detail": detail})
    return missing


def _too_full(status: GatewayStatus) -> str:
    percent, fullest = max((percent, name) for name, percent in status.memory_percent.items())
    return (
        f"{fullest} uses {percent} % of its memory, so no account can be opened. Give it more"
        " memory."
    )
