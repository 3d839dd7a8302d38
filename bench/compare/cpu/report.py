"""Fills `page.txt` with the results. Every result is shown, whichever broker wins."""

from collections import Counter
from pathlib import Path
from typing import NamedTuple

from loads import LOADS, Figures
from results import ARMS, FULL, Absent, Results

CPU = "CPU, ns/B"
TIME = "time, ns/B"
CORE = "core thread, ns/B"
BUSY = "core thread busy, %"
SHARE = "core thread's share, %"
BATCH = "core thread, µs/batch"
TRAFFIC = "consumers' traffic, KB/s"
# Each metric is one figure divided by another, times a factor.
METRICS = {
    TIME: ("seconds", "bytes", 1e9),
    CPU: ("work", "bytes", 1e9),
    "JIT, %": ("jit", "cpu", 100),
    SHARE: ("core", "cpu", 100),
    BUSY: ("core", "seconds", 100),
    CORE: ("core", "bytes", 1e9),
    BATCH: ("core", "batches", 1e6),
    TRAFFIC: ("traffic", "seconds", 1e-3),
}
LARGE_CORES = 16
LARGE_LOADS = ["produce", "replicated", "gzip", "zstd", "lz4", "tls-write", "read", "read-4", "tls-read"]


class Target(NamedTuple):
    load: str
    metric: str
    most: float
    over: str | None = None
    """The arm or the load whose figure divides Malachi's."""


TARGETS = [
    Target("groups-20", BUSY, 30),
    Target("idle", TRAFFIC, 2, "kafka"),
    Target("kcat-1000", CORE, 3, "kcat-1"),
    Target("java-1000", CORE, 2, "java-1"),
    Target("replicated", SHARE, 10),
    Target("gzip", CPU, 0.7, "kafka"),
]


def write(results: Results) -> None:
    builds = Counter(f"{ARMS[arm]}: {entry['build']}" for (_, arm), entry in results.entries.items())
    versions = [f"- {build}, for {count} of the measurements." for build, count in sorted(builds.items())]
    template = Path(__file__).with_name("page.txt").read_text()
    page = template.format(
        loads=table(["load", "what it does"], [[name, load.about] for name, load in LOADS.items()]),
        targets=table(
            ["load", "figure", "divided by that of", "at most", "result"],
            [[it.load, it.metric, it.over or "", str(it.most), verdict(results, it)] for it in TARGETS],
        ),
        figures=figures(results),
        cores=LARGE_CORES,
        large=table(
            ["load", "cores that it can use", "ceiling, MB/s", "set by"],
            [[load, *ceiling(results, load)] for load in LARGE_LOADS],
        ),
        machine="\n".join([f"- {results.machine}.", *versions]) if versions else "Nothing has run yet.",
    )
    results.file.parent.mkdir(parents=True, exist_ok=True)
    results.file.with_suffix(".md").write_text(page)


def value(results: Results, load: str, arm: str, metric: str) -> float:
    """0 if the metric does not apply, as the core thread's do not to Kafka."""
    dividend, divisor, factor = METRICS[metric]

    def of(measured: Figures) -> float:
        # A JVM that has run for days no longer compiles.
        measured = measured | {"work": measured["cpu"] - measured.get("jit", 0)}
        return factor * measured.get(dividend, 0) / measured[divisor] if measured.get(divisor) else 0

    return results.median(load, arm, of)


def verdict(results: Results, target: Target) -> str:
    sources = [(target.load, "malachi")]
    if target.over:
        sources.append((target.load, target.over) if target.over in ARMS else (target.over, "malachi"))
    try:
        values = [value(results, *source, target.metric) for source in sources]
    except Absent as reason:
        return str(reason)
    if not all(values):
        return "too short to measure"
    figure = values[0] / values[1] if target.over else values[0]
    return f"{'met' if figure <= target.most else '**missed**'}: {number(figure)}{mark(results, *sources)}"


def ceiling(results: Results, load: str) -> list[str]:
    """What one node could store or serve, if a byte cost the same CPU time on a large machine."""
    try:
        core, total = (value(results, load, "malachi", it) / LOADS[load].nodes for it in [CORE, CPU])
    except Absent as reason:
        return [str(reason), "", ""]
    cores = min(total / core, LARGE_CORES)
    rate = number(float(f"{cores * 1000 / total:.2g}")) + mark(results, (load, "malachi"))
    return [number(cores), rate, "the core thread" if cores < LARGE_CORES else "all cores"]


def figures(results: Results) -> str:
    measured = [(load, arm) for load in LOADS for arm in ARMS if (load, arm) in results.entries]
    rows = [[it, ARMS[arm], effort(results, it, arm), *cells(results, it, arm)] for it, arm in measured]
    return table(["load", "arm", "rounds", *METRICS], rows) if rows else "Nothing has run yet."


def effort(results: Results, load: str, arm: str) -> str:
    return "{warm_up}+{rounds} at {scale:.0%}".format(**results.entries[load, arm]["effort"])


def cells(results: Results, load: str, arm: str) -> list[str]:
    try:
        values = [value(results, load, arm, metric) for metric in METRICS]
    except Absent as reason:
        return [str(reason)] + [""] * (len(METRICS) - 1)
    return [number(it) if it > 0 else "" for it in values]


def summary(results: Results, load: str, arm: str) -> str:
    named = zip(METRICS, cells(results, load, arm), strict=True)
    return "; ".join(f"{metric}: {cell}" for metric, cell in named if cell)


def mark(results: Results, *sources: tuple[str, str]) -> str:
    return "" if all(results.has(*source, FULL) for source in sources) else "†"


def number(figure: float) -> str:
    return f"{figure:,.0f}" if figure >= 100 else f"{figure:.3g}"


def table(headings: list[str], rows: list[list[str]]) -> str:
    return "\n".join(f"| {' | '.join(row)} |" for row in [headings, ["---"] * len(headings), *rows])
