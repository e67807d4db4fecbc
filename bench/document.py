"""`python -m bench.document`: write the latest measurements into the documents.

Only the text between the markers is replaced.
"""

import json
import sys
from collections.abc import Callable, Iterable, Sequence
from operator import itemgetter
from pathlib import Path
from typing import Any, Final, NamedTuple

from msgspec import convert

from bench.harness import machine
from bench.harness.costs import Cost
from bench.million.plan import LOADS
from bench.reports import backup_wait, breadth, million
from bench.reports.cluster import CLUSTER_HEAD, PaymentCost, cluster_row
from bench.reports.comparison import PEER, Summary, outcome, ratio_with_error
from bench.reports.estimates import LIVE_HEAD, Pairs, pairs_row
from bench.reports.group import (
    STAGES_HEAD,
    Round,
    offer_verdict,
    round_of,
    stage_rows,
    totals,
    verdict,
)
from bench.reports.history import history_cells
from bench.reports.latency import LATENCY_HEAD, Load, latency_rows
from bench.reports.recovery import RECOVERY_HEAD, Recovery, recovery_rows
from bench.reports.scale import SCALE_HEAD, Step, scale_rows
from bench.reports.sharding import COSTS_HEAD, cost_row
from bench.settings import BenchError, Tuning, read_settings, take_no_arguments
from rig.processes import RigError

DOCUMENT = Path("docs/benchmarks.md")
README = Path("README.md")
HEADLINE: Final = "headline"
ELSEWHERE: Final = {HEADLINE: README}
"""The file of each marker that is not in DOCUMENT."""
LONE_PAYMENT: Final = "transfer-alone"
HEADLINE_WORKLOADS: Final = {
    "transfer": "single transfers",
    "purchase": "purchases that all pay one fee account",
    "json": "transfers in JSON batches of 1,000",
    "mix": "mixed requests, 70 % reads",
    "history-segments": "pages of older history",
    "mix-8": "mixed requests, 8 connections",
    "mix-alone": "mixed requests, one at a time",
    LONE_PAYMENT: "latency of a lone payment",
}
"""The README's rows, with titles that need no glossary."""


def main() -> int:
    """Return the exit status: 1 when there is no measurement or a marker is missing."""
    take_no_arguments(__doc__)
    try:
        _write_documents(read_settings().results)
    except RigError as error:
        print(f"bench: {error}", file=sys.stderr)
        return 1
    return 0


def _write_documents(results: Path) -> None:
    measured = newest_of_each_kind(results)
    whole_wallets = whole_wallet_texts(results)
    if not measured and not whole_wallets:
        raise BenchError(f"{results} holds no measurements: run `make bench` first")
    files = {path: path.read_text() for path in (DOCUMENT, *ELSEWHERE.values())}
    for marker, content in whole_wallets.items():
        files[DOCUMENT] = replaced(files[DOCUMENT], marker, content)
    for name, document in measured.items():
        kind = KINDS[name]
        summaries = [kind.summary(**each) for each in document["summaries"]]
        for marker, content in kind.texts(run_line(document), summaries).items():
            path = ELSEWHERE.get(marker, DOCUMENT)
            files[path] = replaced(files[path], marker, content)
    for path, content in files.items():
        path.write_text(content)
    print(f"Written: the results of {', '.join([*measured, *whole_wallets])}")


def newest_of_each_kind(results: Path) -> dict[str, dict[str, Any]]:
    """Return the last measurement of each kind."""
    measured = {}
    for kind in KINDS:
        if paths := sorted(results.glob(f"{kind}-2*.json")):  # names end with the time
            measured[kind] = json.loads(paths[-1].read_text())
    return measured


def whole_wallet_texts(results: Path) -> dict[str, str]:
    """Return the text for the marker of `bench.million`: the last published run of each load."""
    loads = {}
    for path in sorted(results.glob(f"{million.RESULT_KIND}-2*.json")):
        document = json.loads(path.read_text())
        measured = convert(document["measurement"], million.Measurement)
        if million.is_published(measured.plan):
            loads[measured.plan.load] = measured, run_line(document)
    names = [name for name in LOADS if name in loads]
    if not names:
        return {}
    rows = million.load_rows([loads[name][0] for name in names], million.PUBLISHED_FIGURES)
    captions = "\n".join(f"- {loads[name][1]}" for name in names)
    return {"million": f"{markdown(['', *names], rows)}\n\n{captions}"}


def headline(summaries: Sequence[Summary]) -> str:
    """Return the README's table. Every ratio compares speeds, so above 1 the wallet is faster."""
    pairs = _beside_the_peer(summaries)
    rows = []
    for name, title in HEADLINE_WORKLOADS.items():
        wallet, peer = pairs[name]
        if name == LONE_PAYMENT:
            figures = [_lone_latency(each) for each in (wallet, peer)]
        else:
            figures = [f"{each.per_second:,.0f}/s" for each in (wallet, peer)]
        rows.append((title, *figures, ratio_with_error(wallet), _winner(wallet)))
    return markdown(("", "this wallet", PEER, "speed ratio", "winner"), rows)


def comparison(summaries: Sequence[Summary]) -> str:
    """Return a table with a row for each workload, and the latency of a lone payment."""
    pairs = _beside_the_peer(summaries)
    rows = []
    for name, (wallet, peer) in pairs.items():
        cells = [name]
        for each in wallet, peer:
            cells += f"{each.per_second:,.0f}", f"{each.p99_ms:,.1f}"
        rows.append([*cells, ratio_with_error(wallet), _winner(wallet)])
    head = ("workload", "wallet", "p99 ms", PEER, "p99 ms", "ratio", "winner")
    wallet, peer = pairs[LONE_PAYMENT]
    return (
        f"{markdown(head, rows)}\n\nOn average, a lone payment took {_lone_latency(wallet)} in the"
        f" wallet, and {_lone_latency(peer)} in {PEER}."
    )


def _beside_the_peer(summaries: Sequence[Summary]) -> dict[str, tuple[Summary, Summary]]:
    """Return the wallet's and the peer's summary of each workload."""
    peers = {each.workload: each for each in summaries if each.subject == PEER}
    wallets = [each for each in summaries if each.subject != PEER]
    return {each.workload: (each, peers[each.workload]) for each in wallets}


def _winner(wallet: Summary) -> str:
    result = outcome(wallet)
    return {"faster": "wallet", "slower": PEER}.get(result, result)


def _lone_latency(summary: Summary) -> str:
    """Return the mean latency of a client that sends one request after another."""
    return f"{1_000 / summary.per_second:.2f} ms"


def _comparison(run: str, summaries: Sequence[Summary]) -> dict[str, str]:
    return {
        HEADLINE: headline(summaries),
        "comparison": f"{run}\n\n{comparison(summaries)}",
    }


def _latency(run: str, summaries: Sequence[Load]) -> dict[str, str]:
    return {"latency": f"{run}\n\n{markdown(LATENCY_HEAD, latency_rows(summaries))}"}


def _breadth(run: str, summaries: Sequence[breadth.Cost]) -> dict[str, str]:
    gaps = markdown(breadth.GAPS_HEAD, breadth.gap_rows(summaries))
    gains = markdown(breadth.COALESCE_HEAD, breadth.coalesce_rows(summaries))
    return {"breadth": "\n\n".join([run, gaps, breadth.growth_text(summaries), gains])}


def _backup_wait(run: str, summaries: Sequence[backup_wait.Row]) -> dict[str, str]:
    rows = markdown(backup_wait.HEAD, map(backup_wait.cells, summaries))
    return {"backup-wait": f"{run}\n\n{rows}"}


def _cluster(run: str, summaries: Sequence[PaymentCost]) -> dict[str, str]:
    return {"cluster": f"{run}\n\n{markdown(CLUSTER_HEAD, map(cluster_row, summaries))}"}


def _contention(run: str, summaries: Sequence[Cost]) -> dict[str, str]:
    return {"contention": f"{run}\n\n{markdown(COSTS_HEAD, map(cost_row, summaries))}"}


def _live(run: str, summaries: Sequence[Pairs]) -> dict[str, str]:
    return {"live": f"{run}\n\n{markdown(LIVE_HEAD, map(pairs_row, summaries))}"}


def _sharding(run: str, summaries: Sequence[Cost]) -> dict[str, str]:
    return {"sharding": f"{run}\n\n{markdown(COSTS_HEAD, map(cost_row, summaries))}"}


def _group(run: str, summaries: Sequence[Round]) -> dict[str, str]:
    plan = summaries[0].plan
    rounds = [each for each in summaries if each.plan == plan]
    offers = [offer_verdict(each, rounds) for each in summaries if each.plan != plan]
    columns = itemgetter(*map(STAGES_HEAD.index, ("stage", "limit", "at most", "cores")))
    head = ("stage", "limit", "worst backlog, s", "cores")
    stages = markdown(head, map(columns, stage_rows(rounds)))
    return {"group": "\n\n".join([run, stages, verdict(rounds), *offers, totals(rounds)])}


def _scale(run: str, summaries: Sequence[Step]) -> dict[str, str]:
    return {"scale": f"{run}\n\n{markdown(SCALE_HEAD, scale_rows(summaries))}"}


def _history(run: str, summaries: Sequence[dict[str, float]]) -> dict[str, str]:
    return {"history": f"{run}\n\n{markdown(*history_cells(summaries))}"}


def _recovery(run: str, summaries: Sequence[Recovery]) -> dict[str, str]:
    return {"recovery": f"{run}\n\n{markdown(RECOVERY_HEAD, recovery_rows(summaries))}"}


class Kind(NamedTuple):
    """How the document shows a kind of measurement."""

    summary: Callable[..., Any]
    """The class of the summaries in a result file."""
    texts: Callable[[str, Sequence[Any]], dict[str, str]]
    """Returns the text for each marker, given the run's description and its summaries."""


def run_line(document: dict[str, Any]) -> str:
    """Return a one-line description of a run and its machine."""
    settings = document["settings"]
    transfers = settings.get("transfers", 0)
    streams = f" {transfers:,} transfers in each load of Arrow streams," if transfers else ""
    rounds = "1 round" if settings["rounds"] == 1 else f"{settings['rounds']} rounds"
    tuning = settings.get("peer_tuning")
    variable = f"BENCH_PEER_TUNING={Tuning(*tuning)} " if tuning else ""
    if document.get("has_loads", True):
        rounds += f" of {settings['seconds']} s"
    if document.get("has_starts", False):
        starts = "1 start" if settings["starts"] == 1 else f"{settings['starts']} starts"
        rounds = f"{starts} with {rounds}"
    return (
        f"`{variable}{document['program']}` on {document['release']}: {rounds},{streams}"
        f" {settings['accounts']:,} accounts; {machine.summary(document['machine'])}."
    )


def replaced(text: str, name: str, content: str) -> str:
    """Return the text with new content between `<!-- name -->` and `<!-- /name -->`."""
    begin, end = f"<!-- {name} -->", f"<!-- /{name} -->"
    before, found_begin, rest = text.partition(begin)
    _, found_end, after = rest.partition(end)
    if not (found_begin and found_end):
        raise BenchError(f"the markers {begin} and {end} are missing from their document")
    return f"{before}{begin}\n\n{content}\n\n{end}{after}"


def markdown(head: Sequence[str], rows: Iterable[Sequence[str]]) -> str:
    """Return a Markdown table with the first column left-aligned and the rest right-aligned."""
    rule = ["---", *("---:" for _ in head[1:])]
    return "\n".join(f"| {' | '.join(row)} |" for row in [head, rule, *rows])


KINDS: Final = {
    "comparison": Kind(Summary, _comparison),
    "latency": Kind(Load, _latency),
    "breadth": Kind(breadth.Cost, _breadth),
    "cluster": Kind(PaymentCost, _cluster),
    "contention": Kind(Cost, _contention),
    "live": Kind(Pairs, _live),
    "backup-wait": Kind(backup_wait.Row, _backup_wait),
    "sharding": Kind(Cost, _sharding),
    "group": Kind(round_of, _group),
    "scale": Kind(Step, _scale),
    "history": Kind(dict, _history),
    "recovery": Kind(Recovery, _recovery),
}
"""The kinds of measurement, keyed by the name of their result files."""


if __name__ == "__main__":
    sys.exit(main())
