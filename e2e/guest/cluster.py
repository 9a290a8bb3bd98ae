"""`kelson cluster` on three bare machines with a systemd each: the first cluster on the last release, an upgrade, and a restore."""

import json

from guest import Guest
from production import (
    ADDRESSES,
    WORKSTATION,
    check_every_member_has,
    on_machine,
    prepare_workstation,
    start_machines,
)

PATIENT = "export ETCDCTL_COMMAND_TIMEOUT=1m\n"


def reports(guest: Guest) -> list[dict]:
    status = WORKSTATION + PATIENT + "kelson status -w json --endpoints https://{}:2379"
    return [json.loads(guest.eventually(status.format(address))) for address in ADDRESSES]


def run(guest: Guest) -> None:
    def on_workstation(script: str) -> str:
        return guest.run(WORKSTATION + PATIENT + script)

    prepare_workstation(guest)
    start_machines(guest)
    on_workstation("kelson init /root/prod " + " ".join(f"m{number}={address}" for number, address in enumerate(ADDRESSES, 1)))
    assert "Checked m1, m2, m3." in on_workstation("kelson cluster apply . --yes --binary /input/kelson-released")
    on_workstation("kelson put /app/released value")
    version = guest.run("kelson version | sed -n 's/^Kelson Version: //p'").strip()
    assert version not in {report["version"] for report in reports(guest)}

    on_workstation("kelson cluster upgrade . --yes; kelson snapshot save /root/backup.db; kelson put /app/later value")
    before = reports(guest)
    assert {report["version"] for report in before} == {version}
    check_every_member_has(guest, ["/app/released", "/app/later"])

    on_workstation("kelson cluster restore . /root/backup.db --yes")
    assert on_workstation("kelson get /app/ --prefix --keys-only").split() == ["/app/released"]
    assert all(report["revision"] > before[0]["revision"] for report in reports(guest))
    check_every_member_has(guest, ["/app/released"])
    for address in ADDRESSES:
        guest.run(on_machine(address, "systemctl is-enabled kelson; test -d /var/lib/kelson/member.replaced"))
    assert "nothing to change" in on_workstation("kelson cluster apply .")
