"""The command-line options of the outage tests, and the table that summarizes the outage suite."""

import re
from pathlib import Path

from e2e.outages import repeats, report, suite
from e2e.outages.library_builds import LIBRARIES
from e2e.outages.outcomes import Outcome


def positive(text):
    if int(text) < 1:
        raise ValueError(text)
    return int(text)


def numbers(text):
    """Parses a list such as `1..9,14`. Both ends of a range are included."""
    chosen = []
    for part in text.split(","):
        first, dots, last = part.partition("..")
        span = range(positive(first), positive(last if dots else first) + 1)
        if not span:
            raise ValueError(part)
        chosen += span
    return list(dict.fromkeys(chosen))


def absolute(text):
    return Path(text).resolve()


def label(number, description):
    """Returns a test id that `-k` can select, such as `14-sigkill-to-the-leader`."""
    return "-".join([str(number), *re.findall(r"\w+", description.lower())])


def pytest_addoption(parser):
    add = parser.getgroup("outages", "the tests in e2e/outages").addoption
    add("--seeds", type=numbers, default=f"1..{repeats.SEEDS[-1]}", metavar="A..B,C", help="the situations to run (default: %(default)s)")
    add("--results", type=absolute, metavar="FILE", help="append each situation's outcomes to FILE, and reuse etcd's outcomes from it")
    add("--scenarios", type=numbers, metavar="A..B,C", help="the scenarios of the Go application to run (default: all)")
    add("--control", type=absolute, action="append", metavar="PATH", help="a server to compare the Go application on, instead of etcd; may be repeated")
    add("--library", choices=list(LIBRARIES), action="append", help="a client library to run; may be repeated (default: all)")
    add("--tries", type=positive, default=3, metavar="N", help="how often to try a fault under the client libraries at most (default: 3)")


def pytest_report_collectionfinish(config, items):
    """Adds to the output of --collect-only how many situations have each event and each feature."""
    seeds = [item.callspec.params["seed"] for item in items if item.path.name == "test_situations.py"]
    return report.coverage([suite.draw(seed) for seed in seeds]).splitlines() if config.option.collectonly else []


def pytest_terminal_summary(terminalreporter):
    # The tests may have run in other processes, so their verdicts arrive as plain data in their reports.
    results = [result for outcome in ("passed", "failed") for result in terminalreporter.getreports(outcome) if result.when == "call"]
    verdicts = [restore(value) for result in results for name, value in getattr(result, "user_properties", []) if name == "verdict"]
    if verdicts:
        terminalreporter.section("outage suite")
        terminalreporter.line(report.table(verdicts))


def restore(fields):
    tries = [(Outcome(**kelson), Outcome(**etcd)) for kelson, etcd in fields["tries"]]
    return report.Verdict(fields["seed"], suite.draw(fields["seed"]), tries, fields["failures"])
