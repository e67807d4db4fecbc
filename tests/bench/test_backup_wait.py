"""The verdicts and the bill of the benchmark of waiting for the backup."""

import json
from dataclasses import asdict

import pytest

from bench.document import KINDS
from bench.reports.backup_wait import Measure, Row, cells, monthly_dollars
from rig.mock_bucket import RequestKind


@pytest.mark.parametrize(
    ("measure", "aim", "without", "waiting", "result", "is_met"),
    [
        (Measure.BEYOND_UPLOAD, 10, [2], [34], "1 upload + 9.0 ms", "yes"),
        (Measure.BEYOND_UPLOAD, 10, [2], [36], "1 upload + 11.0 ms", "no"),
        (Measure.UPLOADS_WAITED, 2.2, [10], [60], "+2.00 uploads", "yes"),
        (Measure.UPLOADS_WAITED, 2.2, [10], [70], "+2.40 uploads", "no"),
        (Measure.LATENCY_RATIO, 2, [2], [5], "2.50 times", "no"),
        (Measure.RATE_RATIO, 0.9, [100], [95], "0.95 times", "yes"),
        (Measure.RATE_RATIO, 0.9, [100], [85], "0.85 times", "no"),
        (Measure.LATENCY, 1_000, [2, 2], [300, 1_100], "at worst 1,100 ms", "no"),
    ],
)
def test_a_row_says_whether_it_meets_its_aim(  # noqa: PLR0917
    measure: Measure,
    aim: float,
    without: list[float],
    waiting: list[float],
    result: str,
    is_met: str,
) -> None:
    *_, shown, _, verdict = cells(Row("row", measure, aim, 25, without, waiting))
    assert (shown, verdict) == (result, is_met)


def test_a_listing_costs_as_much_as_an_upload_and_a_deletion_nothing() -> None:
    dollars = [round(monthly_dollars({kind: 1}), 2) for kind in RequestKind]
    assert dict(zip(RequestKind, dollars, strict=True)) == {
        "PUT": 13.15,
        "LIST": 13.15,
        "GET": 1.05,
        "DELETE": 0,
    }


def test_a_result_file_gives_the_published_table() -> None:
    row = Row("a month", Measure.BILL, 535, 25, [0], [131], 1, {"PUT": 10, "GET": 0})
    kind = KINDS["backup-wait"]
    stored = kind.summary(**json.loads(json.dumps(asdict(row))))
    text = kind.texts("The run.", [stored])["backup-wait"]
    assert text.endswith("| a month | $0 | $131 | 1 | 10 PUT a second | ≤ $535 | yes |")
