"""The container image under Docker, as deploy/docker/compose.yaml runs it."""

import pytest

from e2e.guest.guest import Guest

pytestmark = pytest.mark.long

COMPOSE = "docker compose --file /input/compose.yaml"
ETCDCTL = "/input/etcdctl --dial-timeout 1m --command-timeout 1m"


def wait_until_healthy(guest: Guest) -> None:
    guest.eventually("test $(docker ps --quiet --filter health=healthy | wc -l) = 3")


def test_compose_keeps_the_data_in_new_containers(guest):
    guest.run("systemctl start docker; docker load --input /input/kelson.oci.tar")
    guest.run(f"{COMPOSE} up --detach")
    wait_until_healthy(guest)
    guest.run(f"{ETCDCTL} --endpoints 127.0.0.1:12379 put greeting hello")

    # The volumes outlast the containers, and the members find each other at their new addresses.
    guest.run(f"{COMPOSE} stop")
    assert guest.run("docker inspect --format '{{.State.ExitCode}}' $(docker ps --all --quiet)").split() == ["0"] * 3
    guest.run(f"{COMPOSE} down; {COMPOSE} up --detach")
    wait_until_healthy(guest)
    assert guest.run(f"{ETCDCTL} --endpoints 127.0.0.1:32379 get greeting --print-value-only") == "hello\n"
