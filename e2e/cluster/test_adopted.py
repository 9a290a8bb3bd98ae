"""Manages clusters that were migrated from etcd, and whose certificates or URLs differ from those of `kelson init`."""

import pytest

from e2e.cluster.steps import suggested_command
from e2e.lab.hosts import Host
from e2e.lab.site import expect
from e2e.migration.layouts import CERTIFICATE_SECONDS, Kubespray


class HostNames(Kubespray):
    """The members listen on addresses, but their certificates name only the hosts that they advertise."""

    def issue(self, name: str, address: str = "127.0.0.1") -> None:
        self.authority.issue(name, [f"{name}.example.com"], CERTIFICATE_SECONDS)

    def url(self, host: Host, port: int) -> str:
        return f"https://{host.name}.example.com:{port}"

    def settings(self, host: Host) -> dict[str, object]:
        listeners = {"listen-client-urls": f"https://{host.address}:2379", "listen-peer-urls": f"https://{host.address}:2380"}
        return super().settings(host) | listeners

    def install(self, host: Host) -> None:
        for other in self.workstation, *self.hosts:
            other.run(f"echo {host.address} {host.name}.example.com >> /etc/hosts")
        super().install(host)


class DefaultPeerUrl(Kubespray):
    """A single member without TLS, which listens for clients on all addresses and has no peer settings."""

    keys = None

    def settings(self, host: Host) -> dict[str, object]:
        urls = {"listen-client-urls": "http://0.0.0.0:2379", "advertise-client-urls": self.url(host, 2379)}
        return {"name": host.name, "data-dir": self.data_dir} | urls


@pytest.mark.release
def test_certificates_with_only_host_names_work_directly_and_through_tunnels(lab):
    layout = HostNames(lab)
    layout.run(layout.adopt)
    expect("Faults: 0", layout.run("kelson cluster apply prod --yes --set ETCD_SNAPSHOT_COUNT=5000"))
    layout.members[2].run("systemctl stop kelson")
    layout.workstation.run("ip rule add to 10.0.0.0/24 ipproto 6 dport 2379 prohibit")
    expect("Faults: 0", layout.run("kelson cluster replace prod m3 --yes"))
    layout.workstation.run("ip rule delete to 10.0.0.0/24 ipproto 6 dport 2379 prohibit")
    layout.serves("kelson")


@pytest.mark.release
def test_a_single_member_with_the_default_peer_url_gets_a_second_one(lab):
    layout = DefaultPeerUrl(lab, members=1, spare_hosts=1)
    layout.run(layout.adopt)
    layout.members[0].run("echo AllowTcpForwarding no >> /etc/ssh/sshd_config; systemctl restart ssh")
    expect("leader", layout.run("kelson cluster apply prod --dry-run"))
    add = "kelson cluster add prod m2=10.0.0.2 --yes"
    layout.run(suggested_command(layout.fails(add, "http://localhost:2380"), "kelson cluster apply") + " --yes")
    layout.run(suggested_command(layout.fails(add, "loopback"), "kelson member update"))
    layout.run(add)
    layout.serves("kelson", *layout.hosts)
