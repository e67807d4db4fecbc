"""Each fault raises its alert and no other, by `promtool test rules`.

A case changes some series of a healthy wallet, which two proxies export, and lists everything that
fires in the end. Values are in promtool's expanding notation, one sample every 30 s: `1x9 0x14` is
1 for five minutes and then 0, and `0+30x24` grows by one each second.
"""

import json
from dataclasses import dataclass, field, replace
from itertools import permutations
from pathlib import Path
from typing import Final

import pytest

from tests.monitoring.files import ALERTS, DEPLOY, promtool

pytestmark = pytest.mark.external

PROXIES: Final = ("a", "b")
END: Final = "12m"

LEADERS: Final = 'ewallet_partition_writers{partition="0",state="leader"}'
STANDBYS: Final = 'ewallet_partition_writers{partition="0",state="standby"}'
READERS: Final = 'ewallet_partition_readers{partition="0"}'
QUARANTINED: Final = 'ewallet_partition_quarantined{partition="0"}'
EPOCH: Final = 'ewallet_partition_epoch{partition="0"}'
SEQUENCE: Final = 'ewallet_journal_sequence{partition="0"}'
LAG: Final = 'ewallet_reader_lag_events{partition="0",process="reader-1"}'
OLDEST: Final = 'ewallet_oldest_unfinished_age_seconds{partition="0"}'
COMPLETED: Final = 'ewallet_transfers_total{process="proxy-1",outcome="completed"}'
REJECTED: Final = 'ewallet_transfers_total{process="proxy-1",outcome="rejected"}'
PENDING: Final = 'ewallet_transfers_total{process="proxy-1",outcome="pending"}'
FAILED: Final = 'ewallet_transfers_total{process="proxy-2",outcome="failed"}'
IN_1_S: Final = 'ewallet_transfer_duration_seconds_bucket{process="proxy-1",le="1.0"}'
IN_2_S: Final = 'ewallet_transfer_duration_seconds_bucket{process="proxy-1",le="2.0"}'
IN_ANY: Final = 'ewallet_transfer_duration_seconds_bucket{process="proxy-1",le="+Inf"}'
FAULTS: Final = 'ewallet_integrity_faults_total{process="reader-1",kind="corrupt_store"}'
EXITS: Final = 'ewallet_integrity_faults_total{process="proxy-1",kind="process_exit"}'
DIVERGED: Final = 'ewallet_partition_diverged{partition="0"}'
SERVER_PROBLEMS: Final = 'ewallet_problems{code="server_unhealthy"}'
TIME: Final = "ewallet_time_seconds{}"
SERVER: Final = 'ewallet_nats_server_healthy{server="nats-2:8222"}'
DELAY: Final = 'ewallet_event_loop_delay_seconds_sum{process="reader-1"}'
TICKS: Final = 'ewallet_event_loop_delay_seconds_count{process="reader-1"}'
DISK_FREE: Final = 'ewallet_disk_free_bytes{process="writer-1",disk="data"}'
MEMORY: Final = 'ewallet_memory_used_ratio{process="writer-1"}'
OFFSET: Final = 'ewallet_clock_offset_seconds{process="writer-1"}'
SKEW: Final = 'ewallet_problems{code="clock_skew"}'
EXPIRY: Final = 'ewallet_certificate_expiry_timestamp_seconds{process="proxy-1"}'
STARTED: Final = "ewallet_process_start_time_seconds"
HEARS: Final = 'ewallet_nats_watchdog_hears_peer{server="a:8222",peer="b"}'
SLOW_OUT: Final = 'ewallet_nats_slow_out_seconds{server="b:8222"}'
CONNECTED: Final = "ewallet_nats_connected{}"
UP: Final = "up{}"

HEALTHY: Final = {
    **dict.fromkeys([UP, CONNECTED, LEADERS, STANDBYS, EPOCH, SERVER], "1x24"),
    **dict.fromkeys([QUARANTINED, OLDEST, REJECTED, PENDING, FAILED], "0x24"),
    **dict.fromkeys([FAULTS, EXITS, DIVERGED, SERVER_PROBLEMS, SKEW], "0x24"),
    **dict.fromkeys([SEQUENCE, COMPLETED, IN_1_S, IN_2_S, IN_ANY], "0+3000000x24"),
    READERS: "2x24",
    LAG: "20000x24",
    DELAY: "0+6x24",
    TICKS: "0+96x24",
    DISK_FREE: "50x24",
    'ewallet_disk_size_bytes{process="writer-1",disk="data"}': "100x24",
    TIME: "0.5+30x24",
    MEMORY: "0.5x24",
    OFFSET: "-0.01x24",
    EXPIRY: "8000000x24",
}
"""A redundant wallet at 100,000 transfers per second."""

IDLE: Final = dict.fromkeys([SEQUENCE, COMPLETED, IN_1_S, IN_2_S, IN_ANY], "7x24") | {LAG: "0x24"}
ALONE: Final = {STANDBYS: "0x24", READERS: "1x24"}
LOST: Final = "1x9 0x14"
ENDED: Final = "1x9 stale"
UNSCRAPED: Final = dict.fromkeys(HEALTHY, "_x24")
DISCONNECTED: Final = dict.fromkeys([CONNECTED, LEADERS, STANDBYS, READERS, EPOCH], LOST)


@dataclass(frozen=True)
class Alert:
    name: str
    summary: str
    labels: dict[str, str] = field(default_factory=dict)


@dataclass(frozen=True)
class Case:
    claim: str
    series: dict[str, str]
    """What differs from HEALTHY, for both proxies."""
    fires: Alert | None = None
    of_b: dict[str, str] = field(default_factory=dict)
    """What differs for the second proxy only."""
    others: dict[str, str] = field(default_factory=dict)
    """The series of other targets than the proxies, with all their labels."""
    wallet: dict[str, str] = field(default_factory=lambda: {"job": "ewallet"})
    """The labels that identify the wallet."""


P0: Final = {"partition": "0"}
WRITER: Final = {"process": "writer-1"}
DISK: Final = WRITER | {"disk": "data"}
PROXY_LOST: Final = Alert(
    "EwalletProxyLost",
    "The proxy at b can't be scraped or is not connected to NATS.",
    {"instance": "b"},
)
DOWN: Final = Alert("EwalletDown", "No proxy of the wallet can be scraped.")
FAULT: Final = Alert(
    "EwalletFileDamaged",
    "reader-1 found a damaged file (corrupt_store).",
    {"process": "reader-1", "kind": "corrupt_store"},
)
SERVER_LOST: Final = Alert(
    "EwalletNatsServerUnhealthy",
    "The NATS server at nats-2:8222 is down or unhealthy.",
    {"server": "nats-2:8222"},
)
CLOCK: Final = Alert(
    "EwalletClockSkew", "A clock of the wallet has jumped or differs from Prometheus's."
)

IN_CHART: Final = {"job": "ewallet-shop", "namespace": "prod"}
CRON_JOB: Final = '{job="kube-state-metrics",namespace="prod",cronjob="shop-export"}'
CREATED: Final = f"kube_cronjob_created{CRON_JOB}"
SUCCEEDED: Final = f"kube_cronjob_status_last_successful_time{CRON_JOB}"
DAY_AGO, TWO_DAYS_AGO, LONG_AGO = (f"{720 - days * 86_400}x24" for days in (1, 2, 90))
OVERDUE: Final = Alert("EwalletBackupOverdue", "No backup has succeeded for 2d 0h 0m 0s.")
RELAY: Final = {"job": "webhooks", "instance": "r"}
RELAY_UP: Final = 'up{job="webhooks",instance="r"}'
RELAY_LAG: Final = 'ewallet_webhook_lag_seconds{job="webhooks",instance="r"}'
BACKUP_UP: Final = 'up{job="wallet-backup",instance="f"}'
BACKUP_LAG: Final = 'ewallet_backup_lag_seconds{job="wallet-backup",instance="f"}'
SNAPSHOT_FAILURES: Final = 'ewallet_backup_failures_total{job="wallet-backup",operation="snapshot"}'
BACKUP_LAGGING: Final = Alert(
    "EwalletBackupLagging",
    "The continuous backup is more than 10 s behind, or its backup service is down.",
    {"job": "wallet-backup"},
)

SLOW_SERVER: Final = Alert(
    "EwalletNatsServerSlow", "The NATS server b is slow, or its host loses packets.", {"peer": "b"}
)
SLOW_DISK: Final = Alert(
    "EwalletNatsDiskSlow",
    "The disk of the NATS server b takes 100ms for each write.",
    {"peer": "b", "server": "b:8222"},
)


def _round_trips(*, of_b: str, others: str) -> dict[str, str]:
    """Return the series of the routes from and to the server b, and of those between a and c."""
    return {
        f'ewallet_nats_round_trip_seconds{{server="{server}:8222",peer="{peer}"}}': (
            of_b if "b" in (server, peer) else others
        )
        for server, peer in permutations("abc", 2)
    }


def _fsyncs(*, of_b: str, others: str) -> dict[str, str]:
    return {
        f'ewallet_nats_fsync_seconds{{server="{server}:8222"}}': of_b if server == "b" else others
        for server in "abc"
    }


def _lives(role: str, host: str, *first_scrapes: int, name: str = "") -> dict[str, str]:
    """Return the start times of a process and its successors. Each misses its last scrape."""
    ends = [*first_scrapes[1:], 26]
    return {
        f'{STARTED}{{process="{name or role}-{host}-{first}",role="{role}",host="{host}"}}': (
            f"{'_ ' * first}{30 * first}x{end - first - 2} stale"
        )
        for first, end in zip(first_scrapes, ends, strict=True)
    }


def _restarting(role: str, **labels: str) -> Alert:
    summary = f"A {role} process on h has restarted at least 5 times in 30 minutes."
    return Alert("EwalletProcessRestarting", summary, {"role": role, "host": "h", **labels})


FIVE_RESTARTS: Final = (0, 10, 12, 14, 16, 18)

QUIET: Final = [
    Case(
        "six pods roll forward and back, and most of them twice",
        {
            series: values
            for pod in range(6)
            for series, values in _lives("writer", f"w{pod}", 0, *range(2 + pod, 20, 5)).items()
        },
    ),
    Case(
        "the newest proxy of a machine misses every other scrape",
        _lives("proxy", "h", 0)
        | {f'{STARTED}{{process="new",role="proxy",host="h"}}': "9 stale " * 12},
    ),
    Case("overload slows one server most", _round_trips(of_b="0.3x24", others="0.05x24")),
    Case("the whole network is slow", _round_trips(of_b="0.3x24", others="0.3x24")),
    Case("one server is in a distant zone", _round_trips(of_b="0.03x24", others="0.001x24")),
    Case("all disks are slow, and one most", _fsyncs(of_b="0.3x24", others="0.1x24")),
    Case("a watchdog misses every other report", {HEARS: "1 0 " * 12}),
    Case("a watchdog's peer stops, and its route follows", {HEARS: "1x9 0 stale"}),
    Case("overload takes a server out for 30 s", {SLOW_OUT: "0x22 30 30"}),
    Case("one disk is older", _fsyncs(of_b="0.02x24", others="0.001x24")),
    Case("one snapshot fails", {}, others={BACKUP_LAG: "1x24", SNAPSHOT_FAILURES: "0x9 1x14"}),
    Case(
        "the backup service restarts and catches up",
        {},
        others={BACKUP_UP: "1x17 0 0 1x4", BACKUP_LAG: "1x17 stale _ 20 1x3"},
    ),
    Case(
        "one of three services works",
        {},
        others={
            BACKUP_UP: "1x24",
            BACKUP_LAG: "1x24",
            BACKUP_UP.replace('"f"', '"down"'): "0x24",
            BACKUP_LAG.replace('"f"', '"behind"'): "0+30x24",
        },
    ),
    Case(
        "a nightly backup, beside other jobs that fail",
        {},
        wallet=IN_CHART,
        others={
            CREATED: LONG_AGO,
            SUCCEEDED: DAY_AGO,
            CREATED.replace("shop", "postgres"): LONG_AGO,
            CREATED.replace("prod", "test"): LONG_AGO,
        },
    ),
    Case(
        "a webhook receiver restarts, and an unrelated target is down",
        {},
        others={RELAY_UP: "1x24", RELAY_LAG: "0x16 30+30x7", 'up{job="x",instance="r"}': "0x24"},
    ),
    Case("a loaded wallet", {}),
    Case("an idle wallet", IDLE),
    Case("a wallet with one writer and one reader", ALONE),
    Case(
        "a failover",
        {LEADERS: "1x22 0 1", EPOCH: "70x22 0 71", SEQUENCE: "0+3000000x22 0 72000000"},
    ),
    Case(
        "the only writer restarts, and stands by until its old lease expires",
        ALONE | {LEADERS: "1x9 0 1x13", STANDBYS: "0x9 1 0x13"},
    ),
    Case("a rolling restart", {STANDBYS: "1x21 0x2", READERS: "2x21 1x2", EPOCH: "1x20 2+1x3"}),
    Case("a restarted proxy", {COMPLETED: ENDED, COMPLETED.replace("-1", "-3"): "_x10 0+9x14"}),
    Case("many rejections", {REJECTED: "0+3000000x24"}),
    Case("a few failures", {FAILED: "0+20000x24"}),
    Case("a single long stall", {DELAY: "0x19 90x4", TICKS: "0+120x19 2281+120x4"}),
    Case("a lag that has just begun", {LAG: "0x23 900000"}),
]

FIRING: Final = [
    Case(
        "a proxy keeps restarting beside a sound one",
        _lives("proxy", "h", *FIVE_RESTARTS) | _lives("proxy", "h", 0, name="sound"),
        _restarting("proxy"),
    ),
    Case(
        "a copier, whose name stays the same, keeps restarting",
        {},
        _restarting("copier", job="wallet-backup"),
        others={
            f'{STARTED}{{job="wallet-backup",process="copier-0",role="copier",host="h"}}': (
                "0x19 600+30x4"
            )
        },
    ),
    Case(
        "the backup service's disk is full",
        {},
        Alert(
            "EwalletBackupSnapshotsFailing",
            "The backup service keeps failing to store snapshots, so a restore takes ever longer.",
            BACKUP_LAGGING.labels,
        ),
        others={BACKUP_LAG: "1x24", SNAPSHOT_FAILURES: "0+0.5x24"},
    ),
    *(
        Case(
            f"the service {what}",
            {},
            BACKUP_LAGGING,
            others={BACKUP_UP: up, BACKUP_LAG: lag},
        )
        for what, up, lag in [
            ("can't reach its bucket", "1x24", "1x9 30+30x14"),
            ("is down", LOST, ENDED),
            ("has never started", "0x24", "_x24"),
            ("is no longer a target", ENDED, ENDED),
            ("keeps crashing before its first cut", "1 1 0 " * 8 + "1", "2 32 stale " * 8 + "2"),
        ]
    ),
    Case(
        "the backup job keeps failing",
        {},
        OVERDUE,
        wallet=IN_CHART,
        others={CREATED: LONG_AGO, SUCCEEDED: TWO_DAYS_AGO},
    ),
    Case(
        "no backup job has succeeded", {}, OVERDUE, wallet=IN_CHART, others={CREATED: TWO_DAYS_AGO}
    ),
    Case(
        "a backup by cron is overdue",
        {},
        replace(OVERDUE, labels={"job": "node"}),
        others={'ewallet_last_backup_timestamp_seconds{job="node"}': TWO_DAYS_AGO},
    ),
    *(
        Case(
            f"a webhook relay is {state}",
            {},
            Alert("EwalletWebhooksStalled", f"The webhook relay at r is {state}.", RELAY),
            others={RELAY_UP: up, RELAY_LAG: lag},
        )
        for state, up, lag in [("12m 0s behind", "1x24", "0+30x24"), ("down", LOST, "0x9 stale")]
    ),
    Case("all proxies are down", UNSCRAPED | {UP: "0x24"}, DOWN),
    Case("there is no target", UNSCRAPED, Alert(DOWN.name, DOWN.summary, {"job": ""})),
    Case("one proxy is down", {}, PROXY_LOST, of_b=UNSCRAPED | {UP: "0x24"}),
    Case("one proxy has lost NATS", {}, PROXY_LOST, of_b=DISCONNECTED),
    Case(
        "all proxies have lost NATS",
        DISCONNECTED,
        Alert("EwalletNatsUnreachable", "No proxy is connected to NATS."),
    ),
    Case(
        "the only writer is frozen",
        ALONE | {LEADERS: LOST, EPOCH: LOST, SEQUENCE: LOST, LAG: ENDED},
        Alert("EwalletNoWriter", "Partition 0 has no writer.", P0),
    ),
    Case(
        "one of two writers is frozen",
        {STANDBYS: LOST, EPOCH: "1x9 2x14"},
        Alert("EwalletStandbyLost", "Partition 0 has lost a writer, and has no standby left.", P0),
    ),
    Case(
        "the only reader is frozen",
        ALONE | {READERS: LOST, LAG: ENDED},
        Alert("EwalletNoReader", "Partition 0 has no reader.", P0),
    ),
    *(
        Case(
            f"one of two readers {claim}",
            {READERS: readers, LAG: ENDED},
            Alert("EwalletReaderLost", "Partition 0 has lost a reader, and has only one left.", P0),
        )
        for claim, readers in [
            ("is frozen", "2x9 1x14"),
            ("seldom responds", "2x9" + " 1 1 1 2" * 3 + " 1 1 1"),
        ]
    ),
    *(
        Case(
            f"a reader lags by {lag} events",
            load | {LAG: f"0x9 {lag}x14"},
            Alert(
                "EwalletReaderLagging",
                f"reader-1 is {shown} events behind in partition 0.",
                P0 | {"process": "reader-1"},
            ),
        )
        for load, lag, shown in [(HEALTHY, 900_000, "900k"), (IDLE, 3, "3")]
    ),
    Case(
        "a reader is stalled most of the time, and has caught up whenever it responds",
        {
            LAG: "0x16 stale _x3 0 stale",
            DELAY: "0+27x16 stale _x3 567 stale",
            TICKS: "0+9x16 stale _x3 189 stale",
        },
        Alert(
            "EwalletProcessStalling",
            "reader-1 keeps stalling, for 3s on average.",
            {"process": "reader-1"},
        ),
    ),
    Case(
        "transfers fail",
        {PENDING: "0+500000x24", FAILED: "0+500000x24"},
        Alert("EwalletTransfersFailing", "25% of transfers get 202 or 5xx."),
    ),
    Case(
        "a transfer stays unfinished",
        {OLDEST: "0x14 30+30x9"},
        Alert(
            "EwalletTransfersStuck", "A transfer in partition 0 has been unfinished for 5m 0s.", P0
        ),
    ),
    Case(
        "transfers are slow",
        {IN_1_S: "0x24"},
        Alert("EwalletTransfersSlow", "The 99th percentile of transfer latency is 1.99s."),
    ),
    Case(
        "a journal is damaged",
        dict.fromkeys([LEADERS, STANDBYS, READERS], LOST) | {QUARANTINED: "0x9 1x14"},
        Alert(
            "EwalletPartitionQuarantined",
            "Partition 0 is quarantined because of a damaged journal or a bug.",
            P0,
        ),
    ),
    *(
        Case(
            claim,
            dict.fromkeys(series, values),
            Alert("EwalletJournalDamaged", f"A journal is damaged ({kind}).", {"kind": kind}),
        )
        for claim, series, values, kind in [
            (
                "two proxies count an exit",
                [EXITS, EXITS.replace("-1", "-2")],
                "0x9 1x14",
                "process_exit",
            ),
            ("hashes differed once", [DIVERGED], "0x9 1 0x13", "diverged"),
        ]
    ),
    *(
        Case(
            f"the status reports {code}",
            {f'ewallet_problems{{code="{code}"}}': "0x9 1x14"},
            Alert("EwalletDegraded", f"The wallet's status reports {code}.", {"code": code}),
        )
        for code in (
            "server_unhealthy",
            "backup_failing",
            "low_disk",
            "jwks_stale",
            "key_expiring",
            "restore_not_kept",
            "restore_unfinished",
            "history_downloading",
        )
    ),
    Case("a process finds damage", {FAULTS: "0x9 1x14"}, FAULT),
    Case("a process finds damage before its first scrape", {FAULTS: "_x10 1x14"}, FAULT),
    Case("a NATS server is lost", {SERVER: LOST, SERVER_PROBLEMS: "0x9 1x14"}, SERVER_LOST),
    Case(
        "a NATS server fails, and the writer that reports it misses scrapes",
        {SERVER: "1x10" + " stale 0" * 7},
        SERVER_LOST,
    ),
    Case(
        "a host loses packets, so its NATS server also finds the others slow",
        _round_trips(of_b="0.001x9 0.2x14", others="0.001x24"),
        SLOW_SERVER,
    ),
    Case("a host stays slow without its NATS server", {SLOW_OUT: "0x20 10+30x3"}, SLOW_SERVER),
    Case("one disk is throttled", _fsyncs(of_b="0.002x9 0.1x14", others="0.002x24"), SLOW_DISK),
    Case(
        "a firewall omits the watchdogs' port between two hosts",
        {HEARS: LOST, HEARS.replace('"b"', '"c"'): "1x24"},
        Alert(
            "EwalletWatchdogUnheard",
            "The watchdog of the NATS server at a:8222 can't hear all its peers, or can't be"
            " reached.",
            {"server": "a:8222"},
        ),
    ),
    Case(
        "leaders keep changing",
        {EPOCH: "1x18 2+1x5"},
        Alert("EwalletLeaderFlapping", "Partition 0 changed its leader 6 times in 15 minutes.", P0),
    ),
    Case(
        "a disk is filling",
        {DISK_FREE: "8x24"},
        Alert("EwalletDiskLow", "The data disk of writer-1 has 8% free.", DISK),
    ),
    Case(
        "a disk is full",
        {DISK_FREE: "8x23 0"},
        Alert("EwalletDiskFull", "The data disk of writer-1 is full.", DISK),
    ),
    Case(
        "memory is short",
        {MEMORY: "0.88x24"},
        Alert("EwalletMemoryHigh", "writer-1 uses 88% of its memory.", WRITER),
    ),
    *(
        Case(
            f"a writer's clock is off by {offset} s",
            {OFFSET: f"{offset}x24", SKEW: "1x24"},
            Alert("EwalletClockSkew", "The clocks of writer-1 and NATS differ by 30s.", WRITER),
        )
        for offset in (30, -30)
    ),
    Case("a clock jumps", {SKEW: "0x9 1x14"}, CLOCK),
    Case("the whole wallet's clock is wrong", {TIME: "3600+30x24"}, CLOCK),
    Case(
        "the certificate of two proxies expires",
        dict.fromkeys([EXPIRY, EXPIRY.replace("-1", "-2")], "87120x24"),
        Alert("EwalletCertificateExpiring", "A proxy's TLS certificate expires in 1d 0h 0m 0s."),
    ),
]


def _selector(name: str, labels: dict[str, str]) -> str:
    pairs = ",".join(f'{label}="{value}"' for label, value in labels.items())
    return name.replace("{", "{" + pairs + ",")


def _unit_test(case: Case, end: str = END, interval: str = "30s") -> dict[str, object]:
    """Return a case in the format of promtool."""
    series = [
        {"series": _selector(name, case.wallet | {"instance": proxy}), "values": values}
        for proxy, own in zip(PROXIES, [{}, case.of_b], strict=True)
        for name, values in (HEALTHY | case.series | own).items()
    ]
    series += [{"series": name, "values": values} for name, values in case.others.items()]
    expected: dict[str, list[object]] = {name: [] for name in ALERTS}
    if alert := case.fires:
        rule = ALERTS[alert.name]
        labels = case.wallet | rule["labels"] | alert.labels
        expected[alert.name].append(
            {
                "exp_labels": {label: value for label, value in labels.items() if value},
                "exp_annotations": rule["annotations"] | {"summary": alert.summary},
            }
        )
    checks = [
        {"eval_time": end, "alertname": name, "exp_alerts": alerts}
        for name, alerts in expected.items()
    ]
    return {"interval": interval, "input_series": series, "alert_rule_test": checks}


def _check(test: dict[str, object], folder: Path) -> None:
    rules = [str(DEPLOY / "alerts.yml")]
    suite = {"rule_files": rules, "evaluation_interval": test["interval"], "tests": [test]}
    (folder / "test.yml").write_text(json.dumps(suite))
    promtool("test", "rules", folder / "test.yml")


@pytest.mark.parametrize("case", QUIET, ids=lambda case: case.claim)
def test_normal_operation_raises_no_alert(case: Case, tmp_path: Path) -> None:
    _check(_unit_test(case), tmp_path)


@pytest.mark.parametrize("case", FIRING, ids=lambda case: case.claim)
def test_a_fault_raises_exactly_one_alert(case: Case, tmp_path: Path) -> None:
    _check(_unit_test(case), tmp_path)


def test_restarts_five_minutes_apart_keep_the_alert_firing_and_it_ends_after_them(
    tmp_path: Path,
) -> None:
    starts = " ".join(f"{300 * life} stale _x8" for life in range(12))  # for an hour
    reader = f'{STARTED}{{process="reader-h-7",role="reader",host="h"}}'
    series = UNSCRAPED | {CONNECTED: "1x150", reader: starts}
    _check(_unit_test(Case("at their end", series, _restarting("reader")), "61m"), tmp_path)
    _check(_unit_test(Case("after them", series), "70m"), tmp_path)


def test_an_integrity_fault_is_reported_for_an_hour(tmp_path: Path) -> None:
    series = UNSCRAPED | {CONNECTED: "1x150", FAULTS: "0x9 1x140"}
    _check(_unit_test(Case("within the hour", series, FAULT), "64m"), tmp_path)
    _check(_unit_test(Case("after it", series), "66m"), tmp_path)


@pytest.mark.parametrize("interval", ["10s", "15s"])
def test_a_slow_host_is_named_within_a_minute(interval: str, tmp_path: Path) -> None:
    lossy = _round_trips(of_b="0.001 0.2x9", others="0.001x9")
    throttled = _fsyncs(of_b="0.002 0.1x9", others="0.002x9")
    for series, alert in [(lossy, SLOW_SERVER), (throttled, SLOW_DISK)]:
        case = Case("it began after the first scrape", IDLE | {TIME: "_x24"} | series, alert)
        _check(_unit_test(case, "60s", interval), tmp_path)


def test_every_alert_has_a_case_in_which_it_fires() -> None:
    fired = {case.fires.name for case in FIRING if case.fires}
    with_own_modules = {"EwalletDiskFilling", "EwalletMemoryFilling"}  # test_*_trend.py
    assert set(ALERTS) - fired == with_own_modules
