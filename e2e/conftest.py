"""The rules and fixtures that apply to every end-to-end test."""

import os
import shutil
import signal
import tempfile
from pathlib import Path

import pytest

HERE = Path(__file__).resolve().parent
TIERS = ("ci", "release", "long")
# The scratch directories that exist, with the test or module that owns each of them.
SCRATCH = pytest.StashKey[dict[Path, pytest.Item | pytest.Collector]]()
FAILED = pytest.StashKey[bool]()
# A line for each scratch directory that is left at the end.
KEPT = pytest.StashKey[list[str]]()

# Assertions in helper modules then show their operands too.
pytest.register_assert_rewrite(*(f"e2e.{path.parent.name}" for path in HERE.glob("*/__init__.py")))
pytest_plugins = ["e2e.outages.plugin", *(f"e2e.lab.{path.stem}" for path in sorted(HERE.glob("lab/fixtures_*.py")))]


def pytest_addoption(parser):
    parser.addoption("--keep", action="store_true", help="also keep the scratch directories of the tests that pass")


def pytest_configure(config):
    config.stash[SCRATCH], config.stash[KEPT] = {}, []
    # Tests change the working directory, so relative paths would stop working.
    for name in ("KELSON", "KELSON_RELEASED", "KELSON_ETCD_DIR"):
        if os.environ.get(name):
            os.environ[name] = os.path.abspath(os.environ[name])
    # Treat these signals like Ctrl-C, so that the fixtures remove their processes, mounts and cgroups.
    for number in (signal.SIGTERM, signal.SIGHUP):
        if signal.getsignal(number) == signal.SIG_DFL:
            signal.signal(number, signal.default_int_handler)


@pytest.hookimpl(tryfirst=True)
def pytest_collection_modifyitems(items):
    """Refuses a test without a tier, which nothing would run, and a test with several tiers."""
    wrong = [item.nodeid for item in items if len({mark.name for mark in item.iter_markers()} & set(TIERS)) != 1]
    if wrong:
        raise pytest.UsageError(f"each test needs exactly one of the markers {', '.join(TIERS)}:\n  " + "\n  ".join(wrong))


@pytest.fixture
def scratch(request):
    """An empty directory. It is removed if the test passes. Otherwise it is kept, and its path is printed."""
    return create_scratch(request)


@pytest.fixture(scope="module")
def module_scratch(request):
    """Like `scratch`, for a fixture that the tests of one module share. It is kept if any of them fails."""
    return create_scratch(request)


def create_scratch(request):
    # pytest's own tmp_path is too long for Unix sockets, and other users cannot enter it.
    directory = Path(tempfile.mkdtemp(prefix="kelson-e2e-")).resolve()
    directory.chmod(0o755)
    request.config.stash[SCRATCH][directory] = request.node
    return directory


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(item, call):
    report = yield
    if report.failed:
        for node in item.listchain():
            node.stash[FAILED] = True
    # This waits for the report of the teardown, because a fixture may fail while it cleans up.
    if call.when == "teardown" and not item.stash.get(FAILED, False):
        remove_scratch(item.config, lambda owner: owner is item)
    return report


@pytest.hookimpl(trylast=True)
def pytest_sessionfinish(session):
    config = session.config
    remove_scratch(config, lambda owner: not owner.stash.get(FAILED, False))
    config.stash[KEPT] += [f"{directory}  {owner.nodeid}" for directory, owner in config.stash[SCRATCH].items()]
    # With `-n`, the tests run in worker processes, and the main process prints the summary.
    if hasattr(config, "workeroutput"):
        config.workeroutput["kept"] = config.stash[KEPT]


@pytest.hookimpl(optionalhook=True)
def pytest_testnodedown(node):
    node.config.stash[KEPT] += getattr(node, "workeroutput", {}).get("kept", [])


def remove_scratch(config, is_finished):
    if config.getoption("keep"):
        return
    directories = config.stash[SCRATCH]
    for directory in [directory for directory, owner in directories.items() if is_finished(owner)]:
        # Removing a directory that still contains a bind mount would delete files elsewhere on this machine.
        if not contains_mount(directory):
            shutil.rmtree(directory, ignore_errors=True)
        if not directory.exists():
            del directories[directory]


def contains_mount(directory):
    table = Path("/proc/self/mounts")
    return table.exists() and any(Path(line.split()[1]).is_relative_to(directory) for line in table.read_text().splitlines())


def pytest_terminal_summary(terminalreporter, config):
    """Prints what the tests passed to `record_property("measurement", ...)`, and where the logs are."""
    results = [result for outcome in ("passed", "failed") for result in terminalreporter.getreports(outcome) if result.when == "call"]
    measurements = [value for result in results for name, value in getattr(result, "user_properties", []) if name == "measurement"]
    for title, lines in (("measurements", measurements), ("logs and data that were kept", config.stash[KEPT])):
        if lines:
            terminalreporter.section(title)
            terminalreporter.line("\n".join(lines))
