"""Runs a lab of hosts by hand. It needs root, and takes the binary from KELSON. In the root of the repository:

    python3 -m e2e.lab.hosts_cli up /tmp/lab 3             boots `workstation`, which has kelson, and m1 to m3 at 10.0.0.1 to 10.0.0.3
    python3 -m e2e.lab.hosts_cli on /tmp/lab workstation   opens a shell as root; a further argument is run as a script instead
    python3 -m e2e.lab.hosts_cli power-off /tmp/lab m2     see --help for the other faults
    python3 -m e2e.lab.hosts_cli down /tmp/lab             ends the lab, and leaves its disks and journals in the directory
"""

import argparse
import os
import sys
from pathlib import Path
from unittest import SkipTest

from e2e.lab.hosts import Host, Lab

ACTIONS = [Host.boot, Host.reboot, Host.power_off, Host.unplug, Host.plug_in, Host.reinstall, Host.freeze, Host.thaw, Host.lose_disk]


def parser() -> argparse.ArgumentParser:
    result = argparse.ArgumentParser(prog="python3 -m e2e.lab.hosts_cli", description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    commands = result.add_subparsers(dest="command", required=True, metavar="COMMAND")

    def add(name: str, description: str | None, *, takes_host: bool = True) -> argparse.ArgumentParser:
        command = commands.add_parser(name, help=description)
        command.add_argument("directory", type=Path)
        if takes_host:
            command.add_argument("host")
        return command

    add("up", "Starts a lab in a new directory.", takes_host=False).add_argument("count", type=int)
    add("down", "Ends all processes of the lab.", takes_host=False)
    add("on", "Runs a script or a shell on a host.").add_argument("script", nargs="?")
    add("move", Host.move.__doc__).add_argument("address")
    for action in ACTIONS:
        add(action.__name__.replace("_", "-"), action.__doc__).set_defaults(action=action)
    return result


def up(lab: Lab, count: int) -> None:
    if lab.directory.exists():
        sys.exit(f"{lab.directory} already exists")
    try:
        lab.start(detached=True)
        lab.create_hosts(count)
    except BaseException:
        lab.close()
        raise
    for host in lab.hosts.values():
        print(host.name, host.address)


def run(arguments: argparse.Namespace) -> None:
    # A reinstalled host needs system files that every user can read.
    os.umask(0o022)
    lab = Lab(arguments.directory)
    if arguments.command == "up":
        up(lab, arguments.count)
    elif not lab.hosts:
        sys.exit(f"{lab.directory} is not the directory of a lab")
    elif arguments.command == "down":
        lab.close()
        print(f"The hosts' journals are in {lab.journals}")
    elif not (host := lab.hosts.get(arguments.host)):
        sys.exit(f"the lab has no host {arguments.host}, only {', '.join(lab.hosts)}")
    elif arguments.command == "on":
        script = [] if arguments.script is None else ["-c", arguments.script]
        command = host.command(f"TERM={os.environ.get('TERM', 'dumb')}", "bash", *script)
        os.execvp(command[0], command)
    elif arguments.command == "move":
        host.move(arguments.address)
    else:
        arguments.action(host)


if __name__ == "__main__":
    try:
        run(parser().parse_args())
    except (SkipTest, AssertionError) as error:
        sys.exit(str(error))
