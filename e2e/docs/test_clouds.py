#!/usr/bin/env python3
"""Installs and restores a cluster whose archive is on Azure or Google Cloud, and runs the timer of docs/archive.md on it.

    KELSON=<binary> [KELSON_ETCD_DIR=target/peers] clouds.py

KELSON_ETCD_DIR holds Azurite. The test needs root, ip, sshd, node, OpenSSL 3, curl and systemd-analyze. One machine of lab.py is both the
member and the workstation. It has only a loopback device, so no client can reach a real metadata service.
"""

import base64
import hmac
import json
import os
import re
import shlex
import subprocess
import sys
import time
from pathlib import Path
from urllib.parse import quote

from lab import HERE, ROOT, Machine, create_lab, eventually, run_isolated

SERVER = "127.0.0.1:10000"
# A client that falls back on an identity service finds nothing here.
NO_IDENTITY = {"AZURE_MSI_ENDPOINT": "http://127.0.0.1:1", "GCE_METADATA_HOST": "127.0.0.1:1", "GCE_METADATA_IP": "127.0.0.1:1"}
DIRECTORY = "/home/root/my-cluster"


def serve(machine: Machine, *command: str | Path, **variables: str) -> None:
    """Starts a server on the loopback device of `machine`."""
    enter = ["nsenter", "--target", (machine.root / "pid").read_text(), "--net"]
    with Path("server.log").open("w") as log:
        subprocess.Popen([*enter, *command], env=os.environ | variables, stdout=log, stderr=log)
    eventually("the server", lambda: machine.attempt(f"curl -s http://{SERVER}")[0] == 0)


def azure(machine: Machine) -> None:
    key = b"the account's key"
    flags = ["--disableTelemetry", "--inMemoryPersistence", "--blobHost", "127.0.0.1", "--blobPort", "10000"]
    serve(machine, Path(os.environ["KELSON_ETCD_DIR"], "azurite-blob"), *flags, AZURITE_ACCOUNTS=f"account:{base64.b64encode(key).decode()}")
    signature = hmac.digest(key, b"account\nrwdlac\nb\nsco\n\n2999-01-01T00:00:00Z\n\n\n2019-12-12\n", "sha256")
    sas = f"sv=2019-12-12&ss=b&srt=sco&sp=rwdlac&se=2999-01-01T00:00:00Z&sig={quote(base64.b64encode(signature), safe='')}"
    machine.run(f"curl -fsS -X PUT -H 'content-length: 0' 'http://{SERVER}/account/bucket?restype=container&{sas}'")
    variables = f"AZURE_STORAGE_ACCOUNT_NAME=account AZURE_STORAGE_ENDPOINT=http://{SERVER}/account AZURE_STORAGE_SAS_TOKEN='{sas}'"
    install(machine, variables, "az://bucket/cluster")
    # The workstation's own credentials count, although the members have others.
    assert machine.attempt(f"AZURE_STORAGE_SAS_TOKEN=sig=wrong kelson cluster restore {DIRECTORY} --at latest --dry-run")[0]
    restore(machine)


def google(machine: Machine) -> None:
    serve(machine, sys.executable, HERE / "google_mock.py", "10000", "key-1")
    pem = subprocess.run(["openssl", "genpkey", "-quiet", "-algorithm", "RSA"], stdout=subprocess.PIPE, text=True, check=True).stdout
    key = {"type": "service_account", "client_email": "kelson@project.example", "private_key_id": "key-1", "private_key": pem}
    (machine.home / "key.json").write_text(json.dumps(key))
    install(machine, f"GOOGLE_BASE_URL=http://{SERVER} GOOGLE_APPLICATION_CREDENTIALS=key.json", "gs://bucket/cluster")
    assert machine.run("stat -c '%U:%G %a' /etc/kelson/google.json") == "root:kelson 640\n"
    # A real workstation has only the copies in the cluster's directory.
    machine.run("rm key.json /etc/kelson/google.json")
    restore(machine)


def install(machine: Machine, variables: str, url: str) -> None:
    settings = " ".join(f"--set {name}={value}" for name, value in NO_IDENTITY.items())
    machine.run(f"{variables} kelson init {DIRECTORY} m1=127.0.0.1 --archive-url {url}; kelson cluster apply {DIRECTORY} --yes {settings}")
    in_directory(machine, "kelson put /app/key archived")
    wait_for_archive(machine, "/app/key")


def restore(machine: Machine) -> None:
    """Loses the member's disk, and restores it from a shell that has none of the bucket's variables."""
    verify_by_the_timer(machine)
    machine.lose_disk()
    machine.run(f"kelson cluster restore {DIRECTORY} --at latest --yes")
    assert in_directory(machine, "kelson get /app/key") == "/app/key\narchived\n"
    in_directory(machine, "kelson put /app/later 1")
    wait_for_archive(machine, "/app/later")


def in_directory(machine: Machine, command: str) -> str:
    return machine.run(f"(cd {DIRECTORY}; . ./cluster.env; {command})")


def wait_for_archive(machine: Machine, key: str) -> None:
    """Waits until the newest timeline has a base, and a change of `key`."""
    script = """TIMELINE=$(kelson archive list "$ARCHIVE" | sed -n 's/^timeline \\([0-9a-f]*\\): bases: [1-9].*/\\1/p' | tail -n 1)
        kelson archive history "$ARCHIVE" --identity archive.key --timeline "${TIMELINE:-none}" || true"""
    eventually(f"{key} in the archive", lambda: key in in_directory(machine, script))


def verify_by_the_timer(machine: Machine) -> None:
    """Checks the manual's units with systemd, and runs the service's command as systemd would."""
    units = dict(re.findall(r"^```ini\n# (/etc/systemd/system/\S+)\n(.*?)^```$", (ROOT / "docs/archive.md").read_text(), re.MULTILINE | re.DOTALL))
    assert [Path(path).suffix for path in units] == [".service", ".timer"]
    for path, text in units.items():
        (machine.root / path[1:]).write_text(text)
    findings = machine.run(f"systemd-analyze verify --man=no {' '.join(units)}")
    assert "kelson" not in findings, findings
    service = dict(re.findall(r"^(\w+)=(.*)$", next(iter(units.values())), re.MULTILINE))
    assert service["WorkingDirectory"] == "/root/my-cluster"
    # systemd would replace a variable that has a single dollar sign.
    assert "$" not in service["ExecStart"].replace("$$", "")
    variables = shlex.join(f"{name}={value}" for name, value in NO_IDENTITY.items())
    command = f"env -i -C {DIRECTORY} PATH=/usr/local/bin:/usr/bin {variables} {service['Environment']} {service['ExecStart'].replace('$$', '$')}"
    assert "damaged files: 0, gaps: 0" in machine.run(command)
    machine.run(f"mv {DIRECTORY}/archive.key .")
    assert machine.attempt(command)[0] == 1
    machine.run(f"mv archive.key {DIRECTORY}")


def main() -> None:
    stories = {"azure": azure, "google": google}
    if os.getpid() == 1:
        _, [machine] = create_lab(1)
        variables = shlex.join(f"{name}={value}" for name, value in NO_IDENTITY.items())
        machine.run(f"ip link delete eth0; export {variables} ETCDCTL_COMMAND_TIMEOUT=1m; install {os.environ['KELSON']} /usr/local/bin/kelson")
        return stories[sys.argv[1]](machine)
    if "KELSON" not in os.environ:
        sys.exit(__doc__)
    os.environ.setdefault("KELSON_ETCD_DIR", str(ROOT / "target/peers"))
    for name in stories:
        start = time.monotonic()
        if not run_isolated(name):
            sys.exit(1)
        print(f"{name}: ok, {time.monotonic() - start:.0f} s", flush=True)
    return None


if __name__ == "__main__":
    main()
