"""Metadata has the same rules, and gives the same memo, in every form of request."""

import json
from typing import Any

import pyarrow as pa
import pytest

from contracts.limits import BODY_BYTES_MAX, TRANSACTION_BYTES_MAX
from contracts.memos import memo_of
from proxy.problems import BODY_TOO_LARGE, INVALID_ARROW, Problem
from proxy.requests.arrow import read_transfers
from proxy.requests.arrow_limits import ArrowLimits
from proxy.requests.json_batch import parse_transfers
from proxy.requests.schemas import parse_transfer
from proxy.requests.transactions import parse_single_transfer, parse_transaction
from tests.proxy.requests.arrow_streams import PROTOCOL, commands, read, rejected, rows, stream
from tests.support.memos import LARGEST_MEMO, LARGEST_METADATA, LONGEST_REFERENCE

LEG = {"from_account_id": "a", "to_account_id": "b", "amount": "1", "currency": "USD"}
VALID = [{}, {"b": "1:2", "a-b": "é", "a": "3"}, LARGEST_METADATA, {"k": "é" * 255 + "x"}]
INVALID = [
    {"k": "é" * 256},
    dict.fromkeys("abcdefghijklmnopq", "v"),
    *({"k": f"a{character}b"} for character in "\x1e\x1f\n\x85\u202e"),
]


def body(metadata: object) -> bytes:
    fields = LEG | {"transaction_id": "t", "reference": "Salary May", "metadata": metadata}
    return json.dumps(fields, ensure_ascii=False).encode()


def arrow(metadata: list[dict[str, str]], *, is_encoded: bool) -> bytes:
    table = rows(*[{}] * len(metadata))
    for key in dict.fromkeys(key for each in metadata for key in each):
        column = pa.array([each.get(key) for each in metadata], pa.string())
        column = column.dictionary_encode() if is_encoded else column
        table = table.append_column(f"metadata.{key}", column)
    return stream(table)


@pytest.mark.parametrize("metadata", VALID, ids=range(len(VALID)))
def test_json_requests_and_batches_give_the_same_memo(metadata: dict[str, str]) -> None:
    command = parse_transfer(body(metadata), PROTOCOL)
    assert command.memo == memo_of("Salary May", metadata)
    batch = parse_transfers(body(metadata), PROTOCOL, None, is_lines=True)
    assert batch is not None
    assert batch.command(0) == command


@pytest.mark.parametrize(
    "data",
    [
        *map(body, [*INVALID, {"k": ""}, {"": "v"}, {"a/b": "v"}, {"k": 1}, None, [], "k"]),
        body({"k": "1", "j": "2"}).replace(b'"j"', b'"k"'),
    ],
    ids=lambda data: data[-25:],
)
def test_invalid_metadata_is_rejected(data: bytes) -> None:
    with pytest.raises(Problem) as rejection:
        parse_transfer(data, PROTOCOL)
    assert [each["code"] for each in rejection.value.errors or ()] == ["invalid_metadata"]
    assert parse_transfers(data, PROTOCOL, None, is_lines=True) is None


@pytest.mark.parametrize("is_encoded", [False, True])
def test_arrow_columns_follow_the_rules_of_json(*, is_encoded: bool) -> None:
    found = read(arrow([*INVALID, *VALID, {"k": ""}], is_encoded=is_encoded))
    assert found.is_valid.tolist() == [False] * len(INVALID) + [True] * (len(VALID) + 1)
    memos = [memo_of("Salary May", each) for each in (*VALID, {})]
    assert [each.memo for each in commands(found)] == memos
    assert commands(read(arrow(INVALID, is_encoded=is_encoded))) == []
    assert rejected(arrow([{"a b": "v"}], is_encoded=is_encoded)).kind is INVALID_ARROW


def test_arrow_metadata_counts_towards_the_limit_on_expansion() -> None:
    values = pa.DictionaryArray.from_arrays(pa.array([0] * 1_000, pa.int8()), ["v" * 500])
    table = rows(*[{}] * 1_000).drop_columns("reference").append_column("metadata.k", values)
    assert rejected(stream(table)).kind is BODY_TOO_LARGE


@pytest.mark.parametrize("is_encoded", [False, True])
def test_the_memos_of_an_arrow_batch_may_not_exceed_the_largest_body(*, is_encoded: bool) -> None:
    limits = ArrowLimits(1_000)
    row = {"reference": "r" * 140, "metadata.k": "v" * 500}
    fitting_count = limits.bytes_max // (140 + len("k") + 500)

    def read_rows(count: int) -> int:
        table = rows(*[row] * count)
        if is_encoded:
            table = table.set_column(5, "reference", table["reference"].dictionary_encode())
        return len(read_transfers(stream(table), PROTOCOL, None, limits=limits).valid)

    assert read_rows(fitting_count) == fitting_count
    with pytest.raises(Problem) as rejection:
        read_rows(fitting_count + 1)
    assert rejection.value.kind is BODY_TOO_LARGE


def escaped(value: Any) -> str:
    """Return JSON in which every character of every string is an escape."""
    if isinstance(value, dict):
        return "{" + ", ".join(f"{escaped(k)}: {escaped(v)}" for k, v in value.items()) + "}"
    if isinstance(value, list):
        return "[" + ", ".join(map(escaped, value)) + "]"
    return '"\\u' + str(value).encode("utf-16-be").hex(" ", 2).replace(" ", "\\u") + '"'


def test_the_largest_requests_fit_in_a_body_even_if_all_is_escaped() -> None:
    name = "x" * 64
    leg = LEG | {"from_account_id": name, "to_account_id": name, "reference": LONGEST_REFERENCE}
    original = {"from_account_id": name, "transaction_id": name}
    shared = {"transaction_id": name, "metadata": LARGEST_METADATA, "refund_of": original}
    single, several = escaped(leg | shared), escaped(shared | {"transfers": [leg] * 16})
    assert len(single) + 32 * 6 <= BODY_BYTES_MAX
    assert len(several) + 16 * 32 * 6 <= TRANSACTION_BYTES_MAX
    parse_single_transfer(single.encode(), PROTOCOL, None)
    memos = [each.memo for each in parse_transaction(several.encode(), None).transfers]
    assert memos == [LARGEST_MEMO] + [LONGEST_REFERENCE] * 15
