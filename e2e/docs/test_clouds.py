"""Installs and restores a cluster whose archive is on Azure or Google Cloud, and verifies that archive with the units in deploy/systemd.

One host is both the member and the workstation. It has only a loopback device, so no client can reach a real metadata service.
"""

import base64
import hmac
import json
import os
import shlex
import subprocess
import sys
from pathlib import Path
from urllib.parse import quote

import pytest

from e2e.lab.hosts import Host, require_on_hosts
from e2e.lab.tools import ROOT, kelson, program, require
from e2e.lab.waiting import eventually

pytestmark = pytest.mark.release

SERVER = "127.0.0.1:10000"
# A client that falls back on an identity service finds nothing here.
NO_IDENTITY = {"AZURE_MSI_ENDPOINT": "http://127.0.0.1:1", "GCE_METADATA_HOST": "127.0.0.1:1", "GCE_METADATA_IP": "127.0.0.1:1"}
DIRECTORY = "/root/my-cluster"


@pytest.fixture
def host(lab):
    require_on_hosts("curl", "systemd-analyze")
    host = lab.add_host("m1", "10.0.0.1")
    host.install(kelson(), "/usr/local/bin/kelson")
    variables = shlex.join(f"{name}={value}" for name, value in NO_IDENTITY.items())
    host.run(f"ip link delete eth0; systemctl set-environment {variables}; export {variables} ETCDCTL_COMMAND_TIMEOUT=1m")
    return host


def serve(host: Host, *command: str | Path, **variables: str) -> None:
    """Starts a server on the loopback device of `host`."""
    with (host.lab.journals / "server.log").open("w") as log:
        command_line = host.network_command("setsid", "--fork", *command)
        subprocess.run(command_line, cwd=host.lab.directory, env={"PATH": os.environ["PATH"]} | variables, stdout=log, stderr=log, check=True)
    eventually("the server", lambda: host.attempt(f"curl -s http://{SERVER}")[0] == 0)


def test_azure(host):
    require("node")
    key = b"the account's key"
    flags = ["--disableTelemetry", "--inMemoryPersistence", "--blobHost", "127.0.0.1", "--blobPort", "10000"]
    serve(host, program("azurite-blob"), *flags, AZURITE_ACCOUNTS=f"account:{base64.b64encode(key).decode()}")
    signature = hmac.digest(key, b"account\nrwdlac\nb\nsco\n\n2999-01-01T00:00:00Z\n\n\n2019-12-12\n", "sha256")
    sas = f"sv=2019-12-12&ss=b&srt=sco&sp=rwdlac&se=2999-01-01T00:00:00Z&sig={quote(base64.b64encode(signature), safe='')}"
    host.run(f"curl -fsS -X PUT -H 'content-length: 0' 'http://{SERVER}/account/bucket?restype=container&{sas}'")
    variables = f"AZURE_STORAGE_ACCOUNT_NAME=account AZURE_STORAGE_ENDPOINT=http://{SERVER}/account AZURE_STORAGE_SAS_TOKEN='{sas}'"
    install(host, variables, "az://bucket/cluster")
    # The workstation's own credentials count, although the members have others.
    assert host.attempt(f"AZURE_STORAGE_SAS_TOKEN=sig=wrong kelson cluster restore {DIRECTORY} --at latest --dry-run")[0]
    restore(host)


def test_google(host):
    serve(host, sys.executable, Path(__file__).with_name("google_mock.py"), "10000", "key-1")
    pem = subprocess.run([program("openssl"), "genpkey", "-quiet", "-algorithm", "RSA"], stdout=subprocess.PIPE, text=True, check=True).stdout
    key = {"type": "service_account", "client_email": "kelson@project.example", "private_key_id": "key-1", "private_key": pem}
    (host.home / "key.json").write_text(json.dumps(key))
    install(host, f"GOOGLE_BASE_URL=http://{SERVER} GOOGLE_APPLICATION_CREDENTIALS=key.json", "gs://bucket/cluster")
    assert host.run("stat -c '%U:%G %a' /etc/kelson/google.json") == "root:kelson 640\n"
    # A real workstation has only the copies in the cluster's directory.
    host.run("rm key.json /etc/kelson/google.json")
    restore(host)


def install(host: Host, variables: str, url: str) -> None:
    settings = " ".join(f"--set {name}={value}" for name, value in NO_IDENTITY.items())
    host.run(f"{variables} kelson init {DIRECTORY} m1=127.0.0.1 --archive-url {url}; kelson cluster apply {DIRECTORY} --yes {settings}")
    in_directory(host, "kelson put /app/key archived")
    wait_for_archive(host, "/app/key")


def restore(host: Host) -> None:
    """Loses the member's disk, and restores it from a shell that has none of the bucket's variables."""
    verify_by_the_timer(host)
    host.lose_disk()
    host.run(f"kelson cluster restore {DIRECTORY} --at latest --yes")
    assert "/unfinished.*" in in_directory(host, "cat .gitignore")
    assert in_directory(host, "kelson get /app/key") == "/app/key\narchived\n"
    in_directory(host, "kelson put /app/later 1")
    wait_for_archive(host, "/app/later")


def in_directory(host: Host, command: str) -> str:
    return host.run(f"(cd {DIRECTORY}; . ./cluster.env; {command})")


def wait_for_archive(host: Host, key: str) -> None:
    """Waits until the newest timeline has a base, and a change of `key`."""
    script = """TIMELINE=$(kelson archive list "$ARCHIVE" | sed -n 's/^timeline \\([0-9a-f]*\\): bases: [1-9].*/\\1/p' | tail -n 1)
        kelson archive history "$ARCHIVE" --identity archive.key --timeline "${TIMELINE:-none}" || true"""
    eventually(f"{key} in the archive", lambda: key in in_directory(host, script))


def verify_by_the_timer(host: Host) -> None:
    """Installs the shipped units, and runs the service with and without the archive's key."""
    units = {f"/etc/systemd/system/{path.name}": path.read_text() for path in sorted((ROOT / "deploy/systemd").glob("kelson-verify.*"))}
    assert [Path(path).suffix for path in units] == [".service", ".timer"]
    for path, text in units.items():
        (host.root / path[1:]).write_text(text)
    findings = host.run(f"systemd-analyze verify --man=no {' '.join(units)}")
    assert "kelson" not in findings, findings
    host.run("systemctl daemon-reload; systemctl enable --now kelson-verify.timer")
    assert host.unit_property("Triggers", "kelson-verify.timer") == "kelson-verify.service"
    assert host.unit_property("NextElapseUSecRealtime", "kelson-verify.timer")
    host.run("systemctl start kelson-verify.service")
    assert "damaged files: 0, gaps: 0" in host.journal("kelson-verify")
    host.run(f"mv {DIRECTORY}/archive.key .")
    assert host.attempt("systemctl start kelson-verify.service")[0]
    assert host.unit_property("ExecMainStatus", "kelson-verify") == "1"
    host.run(f"mv archive.key {DIRECTORY}")
