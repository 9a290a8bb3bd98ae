"""Runs the command blocks of docs/helm.md as they are written."""

import os
import shlex
from pathlib import Path

from cluster import CHART, run, uids, wait_until_gone
from kubelet import Kubelet
from pages import blocks

# The stand-in for the kubelet has no API, so `kubectl exec` enters the pod directly.
KUBECTL = """kubectl() {
  if [[ " $* " != *" exec "* ]]; then command kubectl "$@"; return; fi
  while [ "$1" != exec ]; do shift; done
  sh "$ENTER/${2#pod/}" "${@:4}"
}
"""
BLOCKS = blocks("helm.md")


def follow(kubelet: Kubelet, block: str, then: str = "", **variables: object) -> str:
    """Runs `block` with `variables`, and `then` in the same shell. Records the block in the file that BLOCKS_RUN names."""
    script = [f"{name}={shlex.quote(str(value))}" for name, value in {"CHART": CHART, "ENTER": kubelet.enter, **variables}.items()]
    output = run("\n".join([*script, KUBECTL, BLOCKS[block], then]))
    with Path(os.environ["BLOCKS_RUN"]).open("a") as record:
        print(block, file=record)
    return output


def restart_all_pods(kubelet: Kubelet) -> None:
    old = uids()
    follow(kubelet, "When the cluster is down 1")
    wait_until_gone(old)
