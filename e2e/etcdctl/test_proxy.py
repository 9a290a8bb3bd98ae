"""Kelson's client commands with etcd's gRPC proxy among their endpoints."""

import subprocess

import pytest

from e2e.lab.members import Member, free_port, loopback
from e2e.lab.tools import kelson, program
from e2e.lab.waiting import eventually


def succeeds(*words):
    return subprocess.run([kelson(), *words], env={}, capture_output=True, check=False).returncode == 0


@pytest.mark.release
def test_a_command_with_a_password_prefers_the_proxy_to_a_learner(scratch):
    """Such a command probes its endpoints with gRPC's health check, which the proxy does not serve."""
    voter, learner, proxy_address = loopback("voter"), loopback("learner"), f"127.0.0.1:{free_port()}"
    with Member(kelson(), voter, [voter], directory=scratch) as member:
        member.await_reads()
        at_voter = f"--endpoints={voter.client_address}"
        eventually("the learner's addition", lambda: succeeds("member", "add", "learner", "--learner", f"--peer-urls={learner.peer_url}", at_voter))
        command = [program("etcd"), "grpc-proxy", "start", at_voter, f"--listen-addr={proxy_address}"]
        with (
            Member(kelson(), learner, [voter, learner], "--initial-cluster-state=existing", directory=scratch),
            subprocess.Popen(command, cwd=scratch, env={}) as proxy,
        ):
            try:
                eventually("the learner", lambda: succeeds("get", "k", "--consistency=s", f"--endpoints={learner.client_address}"))
                eventually("the proxy", lambda: succeeds("get", "k", f"--endpoints={proxy_address}"))
                for line in ["user add root:secret", "user grant-role root root", "auth enable"]:
                    assert succeeds(*line.split(), at_voter), line
                assert succeeds("put", "k", "v", "--user=root:secret", f"--endpoints={learner.client_address},{proxy_address}")
            finally:
                proxy.kill()
