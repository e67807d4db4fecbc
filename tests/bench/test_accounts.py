"""The accounts of a load, and the partitions that the load generator puts them in."""

from collections import Counter
from pathlib import Path
from typing import Any

import pytest

from bench.loads.accounts import account_ids, by_partition, check_books, history, write_accounts
from bench.settings import BenchError
from contracts.slot_map import SlotMap


@pytest.mark.parametrize("partitions", [1, 4, 7])
def test_the_load_and_the_wallet_agree_on_every_partition(partitions: int) -> None:
    ids = account_ids(500)
    groups = by_partition(ids, partitions)
    slots = SlotMap(partitions)
    assert sorted(account_id for group in groups for account_id in group) == ids
    for partition, group in enumerate(groups):
        assert {slots.partition_of(account_id) for account_id in group} == {partition}


def test_account_ids_differ_and_are_of_one_length() -> None:
    ids = account_ids(1_000)
    assert len(set(ids)) == 1_000
    assert len({len(account_id) for account_id in ids}) == 1


def test_the_history_is_always_the_same_and_fills_a_page_of_every_account() -> None:
    ids = account_ids(50)
    bodies: list[Any] = [write.body for write in history(ids)]
    legs = [leg for body in bodies for leg in body.get("transfers", [body])]
    entries = Counter(leg[side] for leg in legs for side in ("from_account_id", "to_account_id"))
    assert entries == dict.fromkeys(ids, 22)
    assert bodies == [write.body for write in history(ids)]


def test_the_file_for_wrk_has_a_line_per_partition(tmp_path: Path) -> None:
    path = tmp_path / "accounts.txt"
    write_accounts(path, [["a", "b"], ["c"]])
    assert path.read_text() == "a b\nc\n"


def test_the_books_are_wrong_if_money_is_lost_or_a_transfer_is_doubled() -> None:
    ids, before = ["a", "b"], [1, -1]
    check_books(ids, before, [6, -6], [5, -5])
    with pytest.raises(BenchError, match="sum to -5 cents"):
        check_books(ids, before, [1, -6], None)
    with pytest.raises(BenchError, match="a changed by 10 cents instead of 5"):
        check_books(ids, before, [11, -11], [5, -5])
