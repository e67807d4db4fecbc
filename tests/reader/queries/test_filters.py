"""Filtered statements and lists of closed holds, paged with the tokens that clients get."""

from itertools import permutations, product
from pathlib import Path

import pytest

from contracts.messages.commands import (
    AccountStatus,
    ChangeAccount,
    LinkedTransfer,
    PlaceHold,
    Transaction,
    VoidHold,
)
from contracts.messages.queries import (
    EntriesResponse,
    Entry,
    HoldQuery,
    HoldResponse,
    HoldsQuery,
    HoldsResponse,
    Missing,
    NotFound,
)
from contracts.timestamps import format_timestamp
from proxy.problems import Problem
from proxy.requests.parameters import EntriesParameters, HoldsParameters, entries_query, holds_query
from proxy.requests.validation import validate
from proxy.responses.holds import hold_list
from proxy.responses.representations import statement
from reader.queries.lookups import FILTERED_ROWS_MAX
from tests.reader.histories import (
    ACCOUNT_IDS,
    HOLD_IDS,
    marketplace_writer,
    opened_writer,
    transfer,
)
from tests.reader.journal_writer import AS_KNOWN_NOW
from tests.reader.running import Journals, Running


async def entry_pages(reader: Running, given: dict[str, str]) -> list[list[Entry]]:
    """Return all pages of Anna's entries. Empty parameters are left out."""
    pages, token = [], ""
    while True:
        pairs = {"account_id": "anna", **given, "page_token": token}.items()
        values, problems = validate(EntriesParameters, [each for each in pairs if each[1]])
        assert not problems
        response = await reader.query(query := entries_query(values, None))
        assert isinstance(response, EntriesResponse)
        pages.append(response.entries)
        if not (token := statement(query, response)["next_page_token"] or ""):
            return pages


async def closed_pages(
    reader: Running, account_id: str, limit: int, owner: str | None = None
) -> list[list[HoldResponse]]:
    first = [("account_id", account_id), ("status", "closed"), ("limit", str(limit))]
    pages, pairs = [], first
    while True:
        response = await reader.query(holds_query(validate(HoldsParameters, pairs)[0], owner))
        assert isinstance(response, HoldsResponse)
        pages.append(response.holds)
        if (token := hold_list(response)["next_page_token"]) is None:
            return pages
        pairs = [*first, ("page_token", token)]


@pytest.mark.slow
async def test_filters_and_order_select_from_the_whole_statement(tmp_path: Path) -> None:
    journals, writer = Journals(), marketplace_writer(0)
    legs = [("issuer", "anna"), ("anna", "bert"), ("anna", "issuer")] * 3
    mixed = Transaction("mixed", tuple(LinkedTransfer(*each, 1, "USD") for each in legs))
    writer.write([("p1", 1, [mixed])])
    await journals.append(writer.frames)
    every = writer.books.entries("anna", 999, None, tip=writer.tip.sequence).entries
    assert every[0].transaction_id == "mixed"
    first_ms, last_ms = every[-len(every) // 4].at_ms, every[len(every) // 2].at_ms
    middle = {"from": format_timestamp(first_ms), "until": format_timestamp(last_ms)}
    cases = product(("", "issuer"), ("", "debit", "credit"), ("asc", "desc"), ({}, middle), (2, 50))
    async with Running(journals, tmp_path) as reader:
        for other, direction, order, span, limit in cases:
            wanted = [
                each
                for each in (every if order == "desc" else every[::-1])
                if other in {"", each.counterparty_id}
                and direction in {"", "debit" if each.amount_minor < 0 else "credit"}
                and (not span or first_ms <= each.at_ms <= last_ms)
            ]
            given = {"counterparty_id": other, "direction": direction, "order": order, **span}
            pages = await entry_pages(reader, given | {"limit": str(limit)})
            assert pages == [wanted[at : at + limit] for at in range(0, len(wanted) or 1, limit)]


async def test_a_filter_that_matches_little_returns_empty_pages_with_tokens(tmp_path: Path) -> None:
    journals, writer = Journals(), opened_writer()
    legs = (LinkedTransfer("issuer", "anna", 1, "USD"), LinkedTransfer("anna", "issuer", 1, "USD"))
    noise = [Transaction(f"x{number}", legs * 8) for number in range(2 * FILTERED_ROWS_MAX // 32)]
    ends = [transfer("anna", "bert", 1, name) for name in ("first", "last")]
    writer.write([("p1", 1, [transfer("issuer", "anna", 2, "funds"), ends[0], *noise, ends[1]])])
    await journals.append(writer.frames)
    async with Running(journals, tmp_path) as reader:
        for order, step in (("asc", 1), ("desc", -1)):
            pages = await entry_pages(reader, {"counterparty_id": "bert", "order": order})
            found = [[each.transaction_id for each in page] for page in pages]
            assert found == [["first"], [], ["last"]][::step]


def test_a_token_is_rejected_with_other_filters_or_the_other_order() -> None:
    tokens = {
        "7-5": {},
        "7-5.asc.all": {"order": "asc"},
        "7-5.desc.debit": {"direction": "debit"},
        "7-5.desc.all.debit": {"counterparty_id": "debit"},
    }
    for token, other in permutations(tokens, 2):
        pairs = [("account_id", "anna"), ("page_token", token)]
        entries_query(validate(EntriesParameters, [*pairs, *tokens[token].items()])[0], None)
        with pytest.raises(Problem):
            entries_query(validate(EntriesParameters, [*pairs, *tokens[other].items()])[0], None)


@pytest.mark.parametrize("seed", range(3))
async def test_the_closed_holds_are_those_found_one_by_one(tmp_path: Path, seed: int) -> None:
    journals, writer, count = Journals(), marketplace_writer(seed), 0
    await journals.append(writer.frames)
    async with Running(journals, tmp_path) as reader:
        for account_id, limit in product(ACCOUNT_IDS, (1, 50)):
            found = [await reader.query(HoldQuery(account_id, each)) for each in HOLD_IDS]
            closed = [x for x in found if isinstance(x, HoldResponse) and x.closed_sequence]
            closed.sort(key=lambda each: -(each.closed_sequence or 0))
            pages = await closed_pages(reader, account_id, limit)
            assert [each for page in pages for each in page] == closed
            count += len(closed)
    assert count


async def test_a_former_owner_lists_only_the_closed_holds_of_its_time(tmp_path: Path) -> None:
    journals, writer = Journals(), opened_writer()
    for owner in ("shop", "rival"):
        change = ChangeAccount("anna", AS_KNOWN_NOW, owner, 1_000, AccountStatus.OPEN)
        writer.write([("p1", 1, [change, PlaceHold("anna", owner, 1)])])
    writer.write([("p1", 1, [VoidHold("anna", "shop"), VoidHold("anna", "rival")])])
    await journals.append(writer.frames)
    async with Running(journals, tmp_path) as reader:
        for owner, expected in (("shop", ["shop"]), ("rival", ["rival", "shop"])):
            (page,) = await closed_pages(reader, "anna", 9, owner)
            assert [each.hold_id for each in page] == expected
        for account_id in ("anna", "bert", "nobody"):
            hidden = await reader.query(HoldsQuery(account_id, 9, owner="other", is_closed=True))
            assert hidden == NotFound(0, writer.tip.sequence, Missing.ACCOUNT)


@pytest.mark.slow
async def test_a_closed_hold_behind_many_open_ones_takes_several_pages(tmp_path: Path) -> None:
    journals, writer = Journals(), opened_writer()
    funds = ChangeAccount("anna", AS_KNOWN_NOW, "", 10**6, AccountStatus.OPEN)
    writer.write([("p1", 1, [funds, PlaceHold("anna", "old", 1), VoidHold("anna", "old")])])
    writer.write([("p1", 1, [PlaceHold("anna", f"h{n}", 1) for n in range(FILTERED_ROWS_MAX)])])
    await journals.append(writer.frames)
    async with Running(journals, tmp_path) as reader:
        pages = await closed_pages(reader, "anna", 9)
    assert [[each.hold_id for each in page] for page in pages] == [[], ["old"]]
