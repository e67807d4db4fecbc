"""Every id that was ever written is found with its record, and no other."""

import tracemalloc
from collections.abc import Iterable
from contextlib import nullcontext
from pathlib import Path
from random import Random

import numpy as np
import pytest
from hypothesis import given
from hypothesis import strategies as st

from infra.storage import checked_file
from infra.storage.sorted_runs import (
    FINGERPRINT,
    KEY_BYTES,
    Memtable,
    Records,
    Run,
    due_for_compaction,
    find,
    merge,
    write_run,
)
from tests.infra.storage.forged_runs import forged_run
from tests.support.strategies import examples

SHARED = st.sampled_from([b"\0" * 8, b"\xff" * 8, b"\x80" + b"\0" * 7])
"""Names may begin alike, though it hardly ever happens to random ones."""
NAMES = st.one_of(
    st.binary(min_size=KEY_BYTES, max_size=KEY_BYTES),
    st.tuples(SHARED, st.binary(min_size=8, max_size=8)).map(b"".join),
)
RESTS = st.binary(min_size=13, max_size=13)


def record_of(name: bytes, rest: bytes = b"thirteenbytes") -> bytes:
    return name + rest


def rows(records: Iterable[bytes]) -> Records:
    return np.frombuffer(b"".join(records), np.uint8).reshape(-1, KEY_BYTES + 13)


def random_names(seed: int, count: int) -> list[bytes]:
    rng = Random(seed)
    return [rng.randbytes(KEY_BYTES) for _ in range(count)]


def check_interrupt() -> None:
    """Let a merge go on."""


@examples(40)
@given(st.lists(st.dictionaries(NAMES, RESTS, min_size=1, max_size=300), max_size=3))
def test_sorted_runs_behave_like_a_dict(
    tmp_path_factory: pytest.TempPathFactory, chunks: list[dict[bytes, bytes]]
) -> None:
    folder, known, runs = tmp_path_factory.mktemp("ids"), dict[bytes, bytes](), list[Run]()
    for number, chunk in enumerate(chunks):
        new = {name: name + rest for name, rest in chunk.items() if name not in known}
        if new:
            known |= new
            runs.append(write_run(folder / str(number), rows(new.values())))
    others = [bytes(reversed(name)) for name in known]
    asked = [*known, *others]
    assert find(runs, asked) == {name: known[name] for name in asked if name in known}
    memtable = Memtable(KEY_BYTES + 13)
    for at in range(0, len(known), 50):
        memtable.add(rows([*known.values()][at : at + 50]))
    assert memtable.find(asked) == {name: known[name] for name in asked if name in known}
    if runs:
        merged = merge(folder / "merged", runs, check_interrupt)
        assert merged.count == len(known)
        assert find([merged], list(known)) == known


def test_the_greatest_record_of_a_key_wins_in_any_run_and_after_compaction(tmp_path: Path) -> None:
    (name,), others = random_names(0, 1), [*map(record_of, random_names(1, 100))]
    totals = [record_of(name, total.to_bytes(13, "big")) for total in (*range(1, 80), 256, 80)]
    runs = [write_run(tmp_path / str(at), rows([each])) for at, each in enumerate(totals)]
    runs.append(write_run(tmp_path / "others", rows(others)))
    merged = merge(tmp_path / "merged", runs, check_interrupt)
    assert find(runs, [name]) == find([merged], [name]) == {name: totals[-2]}


@pytest.mark.slow
def test_many_ids_are_found_before_and_after_compaction(tmp_path: Path) -> None:
    names, runs = random_names(1, 40_000), list[Run]()
    for number, at in enumerate(range(0, len(names), 5_000)):
        some = names[at : at + 5_000]
        runs.append(write_run(tmp_path / str(number), rows(map(record_of, some))))
    assert due_for_compaction(runs) == runs
    merged = merge(tmp_path / "merged", runs, check_interrupt)
    assert not due_for_compaction([merged])
    for searched in (runs, [merged]):
        found = find(searched, names)
        assert found == {name: record_of(name) for name in names}
        assert not find(searched, random_names(2, 40_000))
    assert merged.memory_bytes <= 3.3 * len(names)


@pytest.mark.parametrize("count", [1, 3, 100])
def test_ids_are_found_however_few_are_looked_up_at_once(tmp_path: Path, count: int) -> None:
    names, others = random_names(1, 900), random_names(2, 900)
    runs = [write_run(tmp_path / str(at), rows(map(record_of, names[at::3]))) for at in range(3)]
    memtable = Memtable(KEY_BYTES + 13)
    memtable.add(rows(map(record_of, names)))
    for at in range(0, len(names), count):
        expected = {name: record_of(name) for name in names[at : at + count]}
        asked = [*others[at : at + count], *expected]
        for keys in (asked, np.array(asked, FINGERPRINT)):
            assert find(runs, keys) == expected
            assert memtable.find(keys) == expected


@pytest.mark.slow
def test_a_compaction_of_any_size_fits_in_memory(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """It needs two filters of 3 bytes an id, and the same for all else, however many ids."""
    monkeypatch.setattr(checked_file, "_CONTENT_BLOCKS", 16)
    monkeypatch.setattr(checked_file, "_STRIPE_BLOCKS", 32)
    names, runs = random_names(3, 160_000), list[Run]()
    for number, at in enumerate(range(0, len(names), 20_000)):
        some = names[at : at + 20_000]
        runs.append(write_run(tmp_path / str(number), rows(map(record_of, some))))
    peaks_bytes = []
    # The tracer sees the whole process, which may grow a table of its own during one of the runs.
    for name in ("first", "second"):
        tracemalloc.start()
        merged = merge(tmp_path / name, runs, check_interrupt, part_records=1_024)
        peaks_bytes.append(tracemalloc.get_traced_memory()[1])
        tracemalloc.stop()
    assert min(peaks_bytes) < 7 * len(names) + 500_000
    assert len(find([merged], names[::100])) == 1_600


def test_nothing_is_found_without_fingerprints_or_runs(tmp_path: Path) -> None:
    run = write_run(tmp_path / "one", rows([record_of(b"n" * KEY_BYTES)]))
    assert find([], [b"n" * KEY_BYTES]) == {}
    assert find([run], []) == {}


@pytest.mark.parametrize("forgery", ["none", "order", "filter", "fence key"])
def test_a_run_whose_index_hides_a_record_is_corrupt(tmp_path: Path, forgery: str) -> None:
    records = sorted(map(record_of, random_names(0, 70_000)))  # more than one part
    run = write_run(tmp_path / "ids", rows(records))
    first, second = records[-2:]
    fence_key = np.uint64(int.from_bytes(records[69_984][:8])).tobytes()
    true, forged = {
        "none": (first, first),
        "order": (first + second, second + first),
        "filter": (run.filter.tobytes(), bytes(run.filter.nbytes)),
        "fence key": (fence_key, b"\xff" * 8),
    }[forgery]
    run = forged_run(run, true, forged)
    with nullcontext() if forgery == "none" else pytest.raises(checked_file.CorruptFileError):
        run.check_index()
