"""The steps that the tests of `kelson cluster` share."""

import re

from e2e.lab.hosts import Host
from e2e.lab.site import Site

APPLY = "kelson cluster apply . --yes"


def accepts(site: Site, host: Host, client: str) -> bool:
    """Returns whether the member of `host` serves the client whose files were copied to the home directory."""
    read = f"kelson get key --cert ~/{client}.crt --key ~/{client}.key --endpoints https://{host.address}:2379"
    return site.workstation.attempt(f". ./cluster.env; {read}")[0] == 0


def suggested_command(output: str, beginning: str) -> str:
    """Returns the command that a message quotes, and that begins with `beginning`."""
    match = re.search(f"'({re.escape(beginning)}[^']*)'", output)
    assert match, output
    return match[1]
