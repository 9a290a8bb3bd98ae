"""Runs a real Prometheus on loopback."""

import contextlib
import json
import subprocess
from collections.abc import Iterator
from pathlib import Path

from e2e.lab.gateway import Endpoint, Json
from e2e.lab.members import free_port
from e2e.lab.tools import program


def operator_labels(namespace: str, pod: str) -> dict[str, str]:
    """Returns the labels that the Prometheus operator gives to the target of a ServiceMonitor, and a `cluster` as a global view has it."""
    return {"cluster": "prod", "namespace": namespace, "service": "members", "pod": pod, "container": "kelson", "endpoint": "metrics"}


@contextlib.contextmanager
def run_prometheus(configuration: Json, directory: Path) -> Iterator[Endpoint]:
    """Starts Prometheus with its files in `directory`, and kills it at the end of the block. It may not respond yet."""
    (directory / "prometheus.yml").write_text(json.dumps(configuration))
    address = f"127.0.0.1:{free_port()}"
    command = [str(program("prometheus")), "--config.file=prometheus.yml", "--storage.tsdb.path=samples", f"--web.listen-address={address}"]
    with (directory / "prometheus.log").open("wb") as log, subprocess.Popen(command, cwd=directory, stderr=log) as process:
        try:
            yield Endpoint.at(f"http://{address}")
        finally:
            process.kill()
