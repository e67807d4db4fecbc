"""Runs `promtool test rules` for an alert about a trend, with one sample per hour."""

import json
from collections.abc import Iterable
from pathlib import Path

from tests.monitoring.files import ALERTS, promtool

Series = dict[str, list[float | None]]
"""Labels → the sample of each hour, or None where there is none."""


def firing_at(alert: str, hours: Iterable[int], *, is_firing: bool) -> list[dict[str, object]]:
    """Return the checks that exactly one such alert fires at each of these hours, or none."""
    expression = f'count(ALERTS{{alertname="{alert}",alertstate="firing"}})'
    samples = [{"labels": "{}", "value": 1}] if is_firing else []
    return [{"expr": expression, "eval_time": f"{hour}h", "exp_samples": samples} for hour in hours]


def check_trend(alert: str, metric: str, folder: Path, series: Series, **checks: object) -> None:
    """Evaluate an alert on a metric that two proxies export."""
    inputs = [
        {
            "series": f'{metric}{{{labels},instance="{proxy}"}}',
            "values": " ".join("_" if each is None else str(each) for each in samples),
        }
        for labels, samples in series.items()
        for proxy in "ab"
    ]
    rules = {"groups": [{"name": "trend", "rules": [ALERTS[alert]]}]}
    test = {"interval": "1h", "input_series": inputs, **checks}
    suite = {"rule_files": ["rules.yml"], "evaluation_interval": "1h", "tests": [test]}
    (folder / "rules.yml").write_text(json.dumps(rules))
    (folder / "test.yml").write_text(json.dumps(suite))
    promtool("test", "rules", folder / "test.yml")
