"""Runs `kelson doctor` during a lasting fault. It must name the members that have a fault, and no other."""

import json
import subprocess
import time
from pathlib import Path

from e2e.lab.faults.cluster import Cluster
from e2e.outages.situations import Situation, Step

TIMEOUT_SECONDS = 2
# The check that must name a link which hinders entries, by the action that causes it.
CHECKS = {"wrong-mtu": "cannot_send_entries", "narrow-link": "narrow_link"}


def at_fault(cluster: Cluster, step: Step | None) -> tuple[set[int], set[int]]:
    """Returns the members that must be named, and those that may be too. `step` is in progress, or all have ended."""
    everyone = set(range(len(cluster.members)))
    must = {number for number, member in enumerate(cluster.members) if member.is_paused or not member.should_run}
    # Standing connections hide that a member cannot be dialed.
    may = set(cluster.router.undialable)
    # Without DNS, no member can be dialed by its name.
    if cluster.name_server.state != "answering":
        may |= everyone
    # A median takes five fsyncs, which a step may not last.
    (may if step else must).update(cluster.environment.slow)
    if time.time() > cluster.certificate_expiry:
        must |= everyone
    if step and cluster.router.cut:
        down = {number for number in everyone if not cluster.members[number].should_run}
        # Nothing shows which end of one link has failed, or which of two members is cut off from the other.
        is_evident = step.action != "cut-link" and len(everyone - down - set(step.members)) >= 2
        (must if is_evident else may).update(step.members)
    return must, may


def misdiagnoses(binary: Path, cluster: Cluster, situation: Situation, step: Step | None) -> list[str]:
    """Asks the doctor through one member, adds its findings to `doctor.log`, and returns what is wrong with them."""
    must, may = at_fault(cluster, step)
    hindered = {(cause.members[0], CHECKS[cause.action]) for cause in situation.event.steps if cause.action in CHECKS}
    if step:
        may |= {number for number, _ in hindered}
    endpoint = f"{cluster.hosts[situation.observers[0]].client_address}:2379"
    command = [str(binary), "doctor", "-w", "json", f"--endpoints={endpoint}", f"--command-timeout={TIMEOUT_SECONDS}s"]
    output = subprocess.run(command, capture_output=True, text=True, check=False).stdout
    with Path("doctor.log").open("a") as log:
        log.write(output)
    faults = [finding for finding in json.loads(output)["findings"] if finding["severity"] == "fault"]
    named = {cluster.number_of(fault["member_id"]): fault["check"] for fault in faults if fault["member_id"]}
    when = f"during {step.action}" if step else "at the end"
    wrong = [f"the doctor misses m{number} {when}" for number in sorted(must - named.keys())]
    wrong += [f"the doctor blames m{number} for {named[number]} {when}" for number in sorted(named.keys() - must - may)]
    if step:
        found = {(cluster.number_of(fault["member_id"]), fault["check"]) for fault in faults if fault["member_id"]}
        wrong += [f"the doctor misses {check} of m{number} {when}" for number, check in sorted(hindered - found)]
    if step and cluster.router.cut:
        links = " ".join(fault["text"] for fault in faults if fault["check"] in ("unreachable", "one_way_link"))
        wrong += [f"the doctor mentions no link of m{number} {when}" for number in step.members if f"m{number}" not in links]
    return wrong
