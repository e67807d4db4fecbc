"""The generated nats-server configuration is durable, private and large enough."""

import json
from pathlib import Path
from typing import Any

import pytest

from contracts.limits import COMMAND_QUEUE_BYTES_MAX, FRAME_BYTES_MAX, PARTITION_COUNT_MAX
from ewallet.nats.configuration import NatsSettings, read_urls, render
from ewallet.nats.permissions import Role, permissions_of_roles


def settings(store: str = "/data/nats") -> NatsSettings:
    return NatsSettings(
        server_name="ewallet-1",
        port=4222,
        monitor_port=8222,
        store=Path(store),
        passwords={role: f"secret-{role.value}" for role in Role},
    )


def configuration(partitions: int = 1, store: str = "/data/nats") -> dict[str, Any]:
    text = render(settings(store), permissions_of_roles(partitions))
    document: dict[str, Any] = json.loads(text)
    return document


def test_every_acknowledged_frame_is_fsynced() -> None:
    assert configuration()["jetstream"]["sync_interval"] == "always"


def test_a_silent_client_is_dropped_soon() -> None:
    """A reader that vanished would otherwise get queries for minutes."""
    assert (configuration()["ping_interval"], configuration()["ping_max"]) == ("2s", 2)


def test_the_queues_of_every_number_of_partitions_fit() -> None:
    """Each queue reserves its limit, and nats-server's default is a share of the memory."""
    all_partitions = PARTITION_COUNT_MAX + 1  # the coordinator's queue too
    assert (
        configuration()["jetstream"]["max_memory_store"] == all_partitions * COMMAND_QUEUE_BYTES_MAX
    )


def test_frames_fit_and_the_server_does_not_warn() -> None:
    assert FRAME_BYTES_MAX < configuration()["max_payload"] <= 8 * 1024 * 1024


def test_only_loopback_is_used_and_every_user_has_a_password() -> None:
    document = configuration()
    assert document["listen"] == "127.0.0.1:4222"
    assert document["http"] == "127.0.0.1:8222"
    assert set(document) == {
        "server_tags",
        *("server_name", "listen", "http", "max_payload", "jetstream", "accounts"),
        *("ping_interval", "ping_max"),
    }


def test_odd_characters_of_a_path_survive() -> None:
    odd = 'a "b" \\ $PATH ü'
    assert configuration(store=f"/{odd}")["jetstream"]["store_dir"] == f"/{odd}"


def test_each_role_has_its_own_user_inbox_and_allowlists() -> None:
    users = [user for each in configuration()["accounts"].values() for user in each["users"]]
    assert [user["user"] for user in users] == ["writer", "reader", "proxy"]
    assert len({user["password"] for user in users}) == 3
    for role, user in zip(Role, users, strict=True):
        heard = user["permissions"]["subscribe"]["allow"]
        inboxes = [subject for subject in heard if subject.startswith("_INBOX")]
        assert inboxes == [f"_INBOX_{role.value}.>"]
        assert set(user["permissions"]) == {"publish", "subscribe"}, "no allow_responses"
        assert "deny" not in user["permissions"]["publish"]


@pytest.mark.parametrize("partitions", [1, 4])
def test_allowlists_name_only_this_wallets_streams(partitions: int) -> None:
    writer = permissions_of_roles(partitions)[Role.WRITER].publish
    made = {subject for subject in writer if ".STREAM.CREATE." in subject}
    assert made == {
        "$JS.API.STREAM.CREATE.KV_WALLET",
        "$JS.API.STREAM.CREATE.KV_LEASES",
        *(
            f"$JS.API.STREAM.CREATE.{kind}_{partition}"
            for kind in ("EVT", "CMD")
            for partition in (*map(str, range(partitions)), "c0")
        ),
    }


def test_only_writers_may_send_steps_and_only_of_this_wallet() -> None:
    """A forged step could create money."""
    sent = {
        role: [subject for subject in permissions.publish if subject.startswith("wallet.step")]
        for role, permissions in permissions_of_roles(2).items()
    }
    assert sent == {
        Role.WRITER: ["wallet.step.0", "wallet.step.1", "wallet.step.c0"],
        Role.READER: [],
        Role.PROXY: [],
    }


def test_no_role_may_change_a_stream() -> None:
    for permissions in permissions_of_roles(2).values():
        for subject in permissions.publish:
            assert not any(verb in subject for verb in ("UPDATE", "MSG.DELETE", "RESTORE"))


def test_only_writers_may_delete_a_stream_and_only_queues_and_leases() -> None:
    deletions = {
        role: {subject for subject in permissions.publish if "STREAM.DELETE" in subject}
        for role, permissions in permissions_of_roles(1).items()
    }
    transient = {f"$JS.API.STREAM.DELETE.{each}" for each in ("CMD_0", "CMD_c0", "KV_LEASES")}
    assert deletions == {Role.WRITER: transient, Role.READER: set(), Role.PROXY: set()}


def test_only_writers_may_truncate_and_only_journals() -> None:
    purges = {
        role: {subject for subject in permissions.publish if "PURGE" in subject}
        for role, permissions in permissions_of_roles(1).items()
    }
    journals = {"$JS.API.STREAM.PURGE.EVT_0", "$JS.API.STREAM.PURGE.EVT_c0"}
    assert purges == {Role.WRITER: journals, Role.READER: set(), Role.PROXY: set()}


def test_urls_are_read_back_from_the_file() -> None:
    text = render(settings(), permissions_of_roles(1))
    for role in Role:
        assert read_urls(text, role) == (settings().url(role), settings().monitor_url)
    assert settings().url(Role.PROXY) == "nats://proxy:secret-proxy@127.0.0.1:4222"


def test_another_file_is_rejected() -> None:
    with pytest.raises(ValueError, match="Expecting"):
        read_urls("port: 4222", Role.READER)
