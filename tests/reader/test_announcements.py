"""A reader pushes each proxy what it has announced, and keeps a bounded amount for that."""

import asyncio
from collections.abc import AsyncIterator, Iterable
from pathlib import Path
from tempfile import TemporaryDirectory

import numpy as np
import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec import msgpack

from contracts.limits import ANNOUNCED_ACCOUNTS_MAX, LISTEN_TIMEOUT_MS
from contracts.messages.changes import ACCOUNT_HASH_DTYPE, Announcement, Change, account_hash
from contracts.messages.frames import ANNOUNCEMENT
from contracts.subjects import listen_subject, watched_subject
from reader.core.projection import COLUMNS_MIN
from reader.core.watched import HASHES_MAX, PROXIES_MAX, WatchedAccounts
from tests.reader.change_listener import Heard
from tests.reader.changed_books import all_changes
from tests.reader.desk import Desk
from tests.reader.histories import opened_writer, transfer, written, written_frames
from tests.reader.running import Journals, Running
from tests.support.strategies import examples


def hashes(ids: Iterable[str]) -> bytes:
    return np.array([*map(account_hash, ids)], ACCOUNT_HASH_DTYPE).tobytes()


@examples(80)
@given(written_frames, st.data())
def test_each_proxy_gets_exactly_the_changes_of_its_accounts(
    frames: list,  # type: ignore[type-arg] # drawn
    data: st.DataObject,
) -> None:
    """The accounts are opened after their announcement, and a third proxy has left."""
    writer = written(frames)
    expected = all_changes(writer.books, writer.tip.sequence)
    ids = sorted({"nobody", *(each.account_id for each in expected)})
    wanted = {name: data.draw(st.sets(st.sampled_from(ids), min_size=1)) for name in "pq"}
    changes: list[Change] = []
    with TemporaryDirectory() as folder:
        desk = Desk(Path(folder))
        watched = WatchedAccounts(desk.projection.accounts.account_ids)
        for name, own in {**wanted, "gone": set(ids)}.items():
            watched.put(name, hashes(own))
        watched.remove("gone")
        for frame in writer.frames:
            desk.take(frame, changes, watched)
    routed = dict(watched.route(changes))
    for name, own in wanted.items():
        assert routed.pop(name, []) == [each for each in expected if each.account_id in own]
    assert not routed


def test_a_batch_builds_only_the_rows_of_watched_accounts(tmp_path: Path) -> None:
    writer = opened_writer()
    others = [transfer("issuer", "anna", 1, f"t{number}") for number in range(COLUMNS_MIN)]
    own = [transfer("issuer", "bert", 1, "credit"), transfer("bert", "anna", 1, "debit")]
    writer.write_batch("p2", 1, [*others, *own])
    desk = Desk(tmp_path)
    desk.take_all(writer.frames[:-1])
    watched = WatchedAccounts(desk.projection.accounts.account_ids)
    watched.put("p", hashes(["anna"]))
    watched.put("p", hashes(["bert"]))
    changes: list[Change] = []
    desk.take(writer.frames[-1], changes, watched)
    assert {each.transaction_id for each in changes} == {"credit", "debit"}


class Scene:
    """A reader, with the frames that it pushes to the proxy "p" and to every proxy."""

    def __init__(self, folder: Path) -> None:
        self.journals = Journals()
        self.writer = opened_writer()
        self.reader = Running(self.journals, folder)
        self.own = Heard(self.reader)
        self.common = Heard(self.reader)

    async def send(self, data: bytes) -> None:
        await self.reader.client.publish(listen_subject(0), data)
        await asyncio.sleep(0.001)  # in virtual time, so until all is done

    async def announce(self, proxy_id: str, version: int, account_hashes: bytes) -> None:
        await self.send(ANNOUNCEMENT.encode(Announcement(proxy_id, version, account_hashes)))

    async def pay(self, payee: str) -> None:
        number = self.writer.tip.sequence
        frame = self.writer.write([("p2", number, [transfer("issuer", payee, 1, f"t{number}")])])
        await self.journals.append([frame])
        await asyncio.sleep(0.001)


@pytest.fixture
async def scene(tmp_path: Path) -> AsyncIterator[Scene]:
    made = Scene(tmp_path)
    await made.journals.append(made.writer.frames)
    async with made.reader:
        await made.own.start(watched_subject(0, "p"))
        await made.common.start()
        yield made


def changed(heard: Heard) -> list[str]:
    return [change.account_id for frame in heard.frames for change in frame.changes]


@pytest.mark.virtual_time
async def test_no_frame_claims_an_account_for_the_time_before_its_announcement(
    scene: Scene,
) -> None:
    tip = scene.writer.tip.sequence
    await scene.announce("p", 1, hashes(["anna"]))
    await scene.pay("bert")
    await scene.announce("p", 2, hashes(["anna", "bert"]))
    await scene.pay("bert")
    claims = [(x.version, x.after_sequence - tip, x.tip_sequence - tip) for x in scene.own.frames]
    assert claims == [(1, 0, 0), (1, 0, 1), (2, 1, 1), (2, 1, 2)]
    assert changed(scene.own) == ["bert"]
    assert scene.common.frames == []


@pytest.mark.virtual_time
@pytest.mark.parametrize(
    "heartbeat",
    [
        b"",
        b"\x01" + msgpack.encode(["p 0\r\nPUB x", 1, b"1234"]),
        b"\x01" + msgpack.encode(["p", 1, b"12345"]),
        b"\x01" + msgpack.encode(["p", 1, b""]),
    ],
    ids=["empty", "hostile id", "incomplete hash", "no hash"],
)
async def test_any_other_heartbeat_gets_whole_frames(scene: Scene, heartbeat: bytes) -> None:
    await scene.announce("p", 1, hashes(["anna"]))
    await scene.send(heartbeat)
    await scene.pay("anna")
    assert changed(scene.common) == ["issuer", "anna"]
    assert changed(scene.own) == ["anna"]


@pytest.mark.virtual_time
@pytest.mark.parametrize(
    ("proxies", "accounts"),
    [(PROXIES_MAX, 1), (HASHES_MAX // ANNOUNCED_ACCOUNTS_MAX, ANNOUNCED_ACCOUNTS_MAX)],
)
async def test_a_full_reader_pushes_everything_until_announcements_expire(
    scene: Scene, proxies: int, accounts: int
) -> None:
    for number in range(proxies):
        await scene.announce(f"other-{number}", 1, hashes(["anna"]) * accounts)
    assert not scene.common.frames
    await scene.announce("p", 1, hashes(["anna", "bert"]))
    await scene.pay("anna")
    await asyncio.sleep(LISTEN_TIMEOUT_MS / 1_000)
    await scene.announce("p", 1, hashes(["anna", "bert"]))
    await scene.pay("bert")
    assert changed(scene.common) == ["issuer", "anna"]
    assert changed(scene.own) == ["bert"]
