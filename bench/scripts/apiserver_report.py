"""The tables and the chart of the benchmark through kube-apiserver. It does no I/O."""

import itertools
import math
from collections import defaultdict
from statistics import mean, median

from apiserver_load import Sample
from apiserver_run import BEFORE_SECONDS, Observation, Result
from apiserver_waits import READING_SECONDS, SLOW_SECONDS

# A point of the chart is the slowest request that was due in this time.
POINT_SECONDS = 0.5
# In pixels: the picture, the margins around the panels, and the gap between two panels.
WIDTH, HEIGHT, LEFT, RIGHT, TOP, BOTTOM, GAP = 900, 380, 62, 14, 74, 48, 20
LATENCY_TICKS = {0.001: "1 ms", 0.01: "10 ms", 0.1: "100 ms", 1: "1 s", 10: "10 s"}
LATENCY_SECONDS_MIN, LATENCY_SECONDS_MAX = 0.001, 20
# The colors of kelson-bench's charts.
COLORS = ("#0072b2", "#d55e00")

Pair = tuple[Result, Result]


def number(value: float) -> str:
    return f"{value:,.0f}" if value >= 100 else f"{value:#.3g}"


def figures_table(pairs: list[Pair]) -> str:
    """Returns each figure's medians, and the median and the range of its ratios within the pairs."""
    first, second = pairs[0]
    rows = [f"| through kube-apiserver | {first.server} | {second.server} | ratio |", "|---|--:|--:|---|"]
    for label in first.figures:
        medians = " | ".join(number(median(pair[side].figures[label] for pair in pairs)) for side in (0, 1))
        ratios = [a.figures[label] / b.figures[label] for a, b in pairs]
        rows.append(f"| {label} | {medians} | {median(ratios):.2f}x ({min(ratios):.2f} to {max(ratios):.2f}) |")
    return "\n".join(rows)


def simultaneous_line(names: list[str], rounds: list[list[float]]) -> str:
    """Takes each store's CPU seconds per request in each round."""
    ratios = [a / b for a, b in zip(*rounds, strict=True)]
    times = ", ".join(f"{name} {number(median(seconds) * 1000)} ms" for name, seconds in zip(names, rounds, strict=True))
    return f"the store's CPU per request: {times}; {median(ratios):.2f}x ({min(ratios):.2f} to {max(ratios):.2f})"


def counts_cell(counts: list[int]) -> str:
    """Returns the median of `counts`, and their range if they differ."""
    middle = f"{median(counts):,.0f}"
    return middle if min(counts) == max(counts) else f"{middle} ({min(counts):,} to {max(counts):,})"


def events_table(pairs: list[Pair]) -> str:
    """Returns the medians of each event over the runs, and the Raft terms that it has begun in each run."""
    rows = [
        f"| event | store | requests | failed | succeeded after more than {SLOW_SECONDS} s | slowest, s | new terms in each run |",
        "|---|---|--:|--:|--:|--:|--:|",
    ]
    for name in pairs[0][0].events:
        for side, label in enumerate((name, "")):
            observations = [pair[side].events[name] for pair in pairs]
            runs = [observation.samples for observation in observations]
            cells = [
                f"{median(len(run) for run in runs):,.0f}",
                counts_cell([sum(sample.has_failed for sample in run) for run in runs]),
                counts_cell([sum(sample.latency_seconds > SLOW_SECONDS and not sample.has_failed for sample in run) for run in runs]),
                f"{median(max(sample.latency_seconds for sample in run) for run in runs):.2f}",
                ", ".join(str(observation.terms) for observation in observations),
            ]
            rows.append(f"| {label} | {pairs[0][side].server} | {' | '.join(cells)} |")
    return "\n".join(rows)


def _waits_cells(observation: Observation, slow: list[Sample]) -> list[str]:
    first, last = slow[0].due_seconds, slow[-1].due_seconds
    idle = [share for seconds, share in observation.idle if first < seconds <= last + SLOW_SECONDS + READING_SECONDS]
    return [
        f"{len(slow):,}",
        f"{first - BEFORE_SECONDS:.1f} to {last - BEFORE_SECONDS:.1f}",
        f"{observation.slow_in_apiserver:,}",
        f"{observation.slow_in_store:,}",
        f"{mean(idle):.0%}" if idle else "",
    ]


def waits_table(pairs: list[Pair]) -> str:
    """Returns when the slow requests of each run were due, and where they have waited. Failed ones count too."""
    rows = [
        (
            f"| event | store | run | took over {SLOW_SECONDS} s | due, s after the event began "
            "| of those, within kube-apiserver | slow calls to the store | idle CPU meanwhile |"
        ),
        "|---|---|--:|--:|--:|--:|--:|--:|",
    ]
    for name, side, (run, pair) in itertools.product(pairs[0][0].events, (0, 1), enumerate(pairs, 1)):
        observation = pair[side].events[name]
        if slow := [sample for sample in observation.samples if sample.latency_seconds > SLOW_SECONDS]:
            rows.append(f"| {name} | {pair[side].server} | {run} | {' | '.join(_waits_cells(observation, slow))} |")
    return "\n".join(rows)


def _y(latency_seconds: float) -> float:
    shown = min(max(latency_seconds, LATENCY_SECONDS_MIN), LATENCY_SECONDS_MAX)
    share = math.log(shown / LATENCY_SECONDS_MIN, LATENCY_SECONDS_MAX / LATENCY_SECONDS_MIN)
    return round(HEIGHT - BOTTOM - share * (HEIGHT - BOTTOM - TOP), 1)


def _text(x: float, y: float, text: str, anchor: str = "middle", color: str = "#222") -> str:
    return f'<text x="{x:.0f}" y="{y:.0f}" text-anchor="{anchor}" fill="{color}">{text}</text>'


def _line(samples: list[Sample], left: float, pixels_per_second: float, color: str) -> list[str]:
    """Returns the line of the slowest requests, with a dot wherever a request failed."""
    groups = defaultdict(list)
    for sample in samples:
        groups[sample.due_seconds // POINT_SECONDS * POINT_SECONDS].append(sample)
    points, dots = [], []
    for seconds, group in groups.items():
        x, y = round(left + seconds * pixels_per_second, 1), _y(max(sample.latency_seconds for sample in group))
        points.append(f"{x},{y}")
        if any(sample.has_failed for sample in group):
            dots.append(f'<circle cx="{x}" cy="{y}" r="3.5" fill="{color}"/>')
    return [f'<polyline points="{" ".join(points)}" fill="none" stroke="{color}" stroke-width="1.6"/>', *dots]


def chart(pair: Pair) -> str:
    """Returns an SVG picture of the latency over time, with one panel for each event. All panels have the same scales."""
    lengths = {name: max(result.events[name].samples[-1].due_seconds for result in pair) for name in pair[0].events}
    pixels_per_second = (WIDTH - LEFT - RIGHT - GAP * (len(lengths) - 1)) / sum(lengths.values())
    parts = [
        f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {WIDTH} {HEIGHT}" font-family="sans-serif" font-size="13">',
        f'<rect width="{WIDTH}" height="{HEIGHT}" fill="white"/>',
        _text(LEFT, 26, f"The slowest Kubernetes API request of each {POINT_SECONDS} s. A dot marks failed requests.", "start"),
        _text((LEFT + WIDTH - RIGHT) / 2, HEIGHT - 8, "seconds"),
        *(_text(WIDTH - 170 + 90 * side, 26, f"&#9632; {result.server}", "start", COLORS[side]) for side, result in enumerate(pair)),
        *(_text(LEFT - 8, _y(seconds) + 4, label, "end") for seconds, label in LATENCY_TICKS.items()),
    ]
    left = float(LEFT)
    for name, length in lengths.items():
        width = length * pixels_per_second
        parts.append(_text(left + width / 2, TOP - 10, name))
        parts += [f'<path d="M{left:.1f} {_y(seconds)}h{width:.1f}" stroke="#ddd"/>' for seconds in LATENCY_TICKS]
        parts += [_text(left + tick * pixels_per_second, HEIGHT - BOTTOM + 18, str(tick)) for tick in range(0, int(length), 10)]
        for side in (1, 0):
            parts += _line(pair[side].events[name].samples, left, pixels_per_second, COLORS[side])
        left += width + GAP
    return "\n".join([*parts, "</svg>\n"])
