"""`python -m bench.document`: write the latest measurements into docs/benchmarks.md.

Only the text between the markers is replaced, and the plots are redrawn.
"""

import json
import sys
from collections.abc import Callable, Iterable, Sequence
from pathlib import Path
from typing import Any, Final, NamedTuple

from bench.reports.past import (
    PAST_HEAD,
    STATEMENTS_HEAD,
    Statements,
    Trial,
    past_plot,
    past_row,
    statements_row,
)
from bench.reports.scale import (
    CAPACITY_HEAD,
    SCALE_HEAD,
    Step,
    capacity_rows,
    scale_plot,
    scale_rows,
)
from bench.reports.sharding import COSTS_HEAD, TARGETS_HEAD, cost_row, target_rows
from bench.reports.transfers import (
    SPEED_HEAD,
    Summary,
    cpu_cells,
    protocols_plot,
    speed_plot,
    speed_row,
)
from bench.rig.costs import Cost
from bench.settings import BenchError, read_settings, take_no_arguments

DOCUMENT = Path("docs/benchmarks.md")
IMAGES = Path("docs/images")


def main() -> int:
    """Return the exit status: 1 when there is no measurement or a marker is missing."""
    take_no_arguments(__doc__)
    pictures = {}
    try:
        text = DOCUMENT.read_text()
        measured = newest_of_each_kind(read_settings().results)
        for name, document in measured.items():
            kind = KINDS[name]
            summaries = [kind.summary(**each) for each in document["summaries"]]
            for marker, content in kind.texts(run_line(document), summaries).items():
                text = replaced(text, marker, content)
            if kind.picture is not None:
                pictures[IMAGES / f"{name}.svg"] = kind.picture(summaries)
    except BenchError as error:
        print(f"bench: {error}", file=sys.stderr)
        return 1
    for path, content in {DOCUMENT: text, **pictures}.items():
        path.write_text(content)
    print(f"Written: {DOCUMENT}, with {', '.join(measured)}")
    return 0


def newest_of_each_kind(results: Path) -> dict[str, dict[str, Any]]:
    """Return the last measurement of each kind. Raise BenchError if there is none at all."""
    measured = {}
    for kind in KINDS:
        if paths := sorted(results.glob(f"{kind}-2*.json")):  # names end with the time
            measured[kind] = json.loads(paths[-1].read_text())
    if not measured:
        raise BenchError(f"{results} holds no measurements: run `make bench` first")
    return measured


def _transfers(run: str, summaries: Sequence[Summary]) -> dict[str, str]:
    batches = [
        each for each in summaries if each.items > 1 and "writer" in each.cpu_us_per_transfer
    ]
    return {
        "transfers": f"{run}\n\n{markdown(SPEED_HEAD, map(speed_row, summaries))}",
        "cpu": markdown(*cpu_cells(batches)),
    }


def _sharding(run: str, summaries: Sequence[Cost]) -> dict[str, str]:
    return {
        "sharding": f"{run}\n\n{markdown(COSTS_HEAD, map(cost_row, summaries))}",
        "targets": markdown(TARGETS_HEAD, target_rows(summaries)),
        "capacity": markdown(CAPACITY_HEAD, capacity_rows(summaries)),
    }


def _scale(run: str, summaries: Sequence[Step]) -> dict[str, str]:
    plot = "![Transfers per second by number of groups](images/scale.svg)"
    return {"scale": f"{plot}\n\n{run}\n\n{markdown(SCALE_HEAD, scale_rows(summaries))}"}


def _coordination(run: str, summaries: Sequence[Summary]) -> dict[str, str]:
    return {"coordination": f"{run}\n\n{markdown(SPEED_HEAD, map(speed_row, summaries))}"}


def _past(run: str, summaries: Sequence[Trial]) -> dict[str, str]:
    return {"past": f"{run}\n\n{markdown(PAST_HEAD, map(past_row, summaries))}"}


def _statements(_run: str, summaries: Sequence[Statements]) -> dict[str, str]:
    return {"statements": markdown(STATEMENTS_HEAD, map(statements_row, summaries))}


class Kind(NamedTuple):
    """How the document shows a kind of measurement."""

    summary: Callable[..., Any]
    """The class of the summaries in a result file."""
    texts: Callable[[str, Sequence[Any]], dict[str, str]]
    """Returns the text for each marker, given the run's description and its summaries."""
    picture: Callable[[Sequence[Any]], str] | None


def run_line(document: dict[str, Any]) -> str:
    """Return a one-line description of a run and its machine."""
    machine, settings = document["machine"], document["settings"]
    transfers = settings.get("transfers", 0)
    streams = f" {transfers:,} transfers in each load of Arrow streams," if transfers else ""
    versions = "".join(f" {each}," for each in machine.get("versions", {}).values())
    rounds = "1 round" if settings["rounds"] == 1 else f"{settings['rounds']} rounds"
    return (
        f"`{document['program']}`: {rounds} of {settings['seconds']} s,{streams}"
        f" {settings['accounts']:,} accounts; {machine['cpu']}, {machine['cores']} cores,"
        f" {machine['kernel']}, {machine['python']},{versions}"
        f" {machine['filesystem']}, {machine['fsync_us']:.0f} µs per fsync."
    )


def replaced(text: str, name: str, content: str) -> str:
    """Return the text with new content between `<!-- name -->` and `<!-- /name -->`."""
    begin, end = f"<!-- {name} -->", f"<!-- /{name} -->"
    before, found_begin, rest = text.partition(begin)
    _, found_end, after = rest.partition(end)
    if not (found_begin and found_end):
        raise BenchError(f"{DOCUMENT} lacks the markers {begin} and {end}")
    return f"{before}{begin}\n\n{content}\n\n{end}{after}"


def markdown(head: Sequence[str], rows: Iterable[Sequence[str]]) -> str:
    """Return a Markdown table with the first column left-aligned and the rest right-aligned."""
    rule = ["---", *("---:" for _ in head[1:])]
    return "\n".join(f"| {' | '.join(row)} |" for row in [head, rule, *rows])


KINDS: Final = {
    "transfers": Kind(Summary, _transfers, speed_plot),
    "sharding": Kind(Cost, _sharding, None),
    "scale": Kind(Step, _scale, scale_plot),
    "coordination": Kind(Summary, _coordination, protocols_plot),
    "past": Kind(Trial, _past, past_plot),
    "statements": Kind(Statements, _statements, None),
}
"""The kinds of measurement, keyed by the name that their result files and plot share."""


if __name__ == "__main__":
    sys.exit(main())
