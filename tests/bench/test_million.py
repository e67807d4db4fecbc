"""The arithmetic of the serial limits, and of the comparison of two releases."""

from bench.paired import alternate
from bench.reports.estimates import Pairs, pairs_row
from bench.reports.million import Layout, layout_of, layout_row, verdict
from bench.rig.costs import Cost


def layout(groups: int, *, writer: float, copier: float) -> Layout:
    return Layout(groups, 1, {"writer": writer, "copier": copier}, 20, 800, 100, 600)


def test_a_writer_waits_for_its_appends_and_unfinished_snapshots_count() -> None:
    cpu_us = {"proxy": 2.0, "writer": 4.0, "reader": 3.0, "snapshots": 3.0}
    busiest_us = {"proxy": 2.0, "writer": 1.5, "reader": 0.8, "snapshots": 0.9}
    network = {"http": 9.0, "proxy sent": 2.0, "reader received": 3.0}
    cost = Cost("", 500, cpu_us, busiest_us, network, {"snapshots": 30, "reader": 5})
    found = layout_of(4, cost, append_us=0.5, copy_us=0.7, snapshot_share=0.75)
    assert " ".join(layout_row(found)) == "4 500 13.0 0.50 0.50 2.00 0.80 1.20 0.70 500,000"
    assert (found.disk_bytes, found.http_bytes, found.nats_bytes) == (45, 9, 5)


def test_the_smallest_layout_above_a_million_is_published_with_its_command() -> None:
    text = verdict([layout(groups, writer=7 / groups, copier=0.5) for groups in (4, 8, 16)])
    assert text.startswith("**Computed: with 8 groups, every serial limit exceeds a million.**")
    assert "20 busy cores, 800 MB/s of disk writes, 100 MB/s of HTTP and 600 MB/s" in text
    assert text.endswith("python -m bench.million 8`.")


def test_without_such_a_layout_the_stage_in_the_way_is_named() -> None:
    text = verdict([layout(4, writer=3, copier=1), layout(8, writer=0.9, copier=2)])
    assert "With 8 groups, the copier stage allows 500,000 a second" in text
    assert "10 busy cores, 400 MB/s of disk writes" in text
    assert "allows 990,000" in verdict([layout(8, writer=0.9, copier=1.001)])


def test_two_releases_are_compared_within_each_round_after_a_warm_up() -> None:
    before = iter([1.0, 100.0, 400.0])
    after = iter([9.0, 125.0, 500.0])
    pairs = Pairs("mix", *alternate([lambda: next(before), lambda: next(after)], rounds=2))
    assert pairs_row(pairs) == ("mix", "200", "250", "1.25 ± 0.00")
