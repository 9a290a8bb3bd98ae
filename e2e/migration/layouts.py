"""etcd on the hosts of a lab, as kubespray, Pigsty and Debian's package set it up.

The users, paths, modes, timers and sources of settings follow the defaults of those projects. The Debian layouts install the distribution's
real package, with its own release of etcd. The others run the reference etcd.
"""

import os
import shlex
from contextlib import AbstractContextManager
from pathlib import Path

from e2e.lab import tools
from e2e.lab.certificates import DAY_SECONDS, Authority
from e2e.lab.hosts import Host, Lab
from e2e.lab.site import Site
from e2e.lab.waiting import eventually
from e2e.lab.writer import writing
from e2e.packages import dpkg

CERTIFICATE_SECONDS = 99 * DAY_SECONDS
# The directory of the CA and of all certificates, on the workstation.
PKI = "/root/pki"
UNITS = "/etc/systemd/system"


def write_unit(host: Host, name: str, text: str) -> None:
    """Writes a unit or a drop-in, and makes systemd read it."""
    host.write(f"{UNITS}/{name}", text)
    host.run("systemctl daemon-reload")


def remove_unit(host: Host, name: str) -> None:
    host.run(f"rm {UNITS}/{name}; systemctl daemon-reload")


def add_dependent(host: Host, name: str, relation: str) -> None:
    """Enables a service that has `relation`, such as `Requires=etcd.service`. systemd forgets a unit that is neither enabled nor running."""
    write_unit(host, f"{name}.service", f"[Unit]\n{relation}\n[Service]\nExecStart=/bin/sleep infinity\n[Install]\nWantedBy=multi-user.target\n")
    host.run(f"systemctl enable --quiet {name}")


def user_of_member(host: Host) -> str:
    return host.run(f"stat -c %U /proc/{host.member_pid()}").strip()


class Layout(Site):
    """A running etcd cluster, and a workstation with root's credentials in its variables."""

    # Where a host has its certificates, if the cluster uses TLS.
    keys: str | None = None
    data_dir = "/var/lib/etcd"

    def __init__(self, lab: Lab, members: int = 3, spare_hosts: int = 0, **settings: object) -> None:
        """`settings` are further flags of etcd, with underscores for dashes."""
        tools.require("openssl")
        self.lab = lab
        self.workstation, self.hosts = lab.create_hosts(members + spare_hosts)
        self.members = self.hosts[:members]
        # A host that replaces another one takes over the name of that member.
        self.names = {host: host.name for host in self.hosts}
        self.directory, self.pki = self.workstation.home / "prod", self.workstation.root / PKI.removeprefix("/")
        self.written = {}
        self.further_settings = {name.replace("_", "-"): value for name, value in settings.items()}
        self.scheme = "https" if self.keys else "http"
        self.variables: dict[str, str] = {}
        self.export(ETCDCTL_ENDPOINTS=",".join(self.url(host, 2379) for host in self.members), ETCDCTL_COMMAND_TIMEOUT="1m")
        if self.keys:
            self.authority = Authority(self.pki)
            self.issue("root")
            self.export(ETCDCTL_CACERT=f"{PKI}/ca.crt", ETCDCTL_CERT=f"{PKI}/root.crt", ETCDCTL_KEY=f"{PKI}/root.key")
        for host in self.members:
            self.install(host)
        for host in self.members:
            host.run("systemctl start --no-block etcd")
        self.await_members()
        self.put("first")

    def export(self, **variables: str) -> None:
        self.variables |= variables
        self.workstation.run("export " + shlex.join(f"{name}={value}" for name, value in variables.items()))

    def issue(self, name: str, address: str = "127.0.0.1") -> None:
        """Writes NAME.crt and NAME.key to PKI. The certificate serves as a server's and as a client's."""
        self.authority.issue(name, {"127.0.0.1", address}, CERTIFICATE_SECONDS)

    def url(self, host: Host, port: int) -> str:
        return f"{self.scheme}://{host.address}:{port}"

    def settings(self, host: Host) -> dict[str, object]:
        """Returns etcd's flags for `host`, and gives the host its certificates."""
        name = self.names[host]
        settings: dict[str, object] = {
            "name": name,
            "data-dir": self.data_dir,
            "listen-client-urls": f"{self.url(host, 2379)},{self.scheme}://127.0.0.1:2379",
            "advertise-client-urls": self.url(host, 2379),
            "listen-peer-urls": self.url(host, 2380),
            "initial-advertise-peer-urls": self.url(host, 2380),
            "initial-cluster": ",".join(f"{self.names[member]}={self.url(member, 2380)}" for member in self.members),
        }
        if self.keys:
            self.issue(name, host.address)
            for source, target in (("ca.crt", "ca.crt"), (f"{name}.crt", "member.crt"), (f"{name}.key", "member.key")):
                host.write(f"{self.keys}/{target}", (self.pki / source).read_text(), 0o600)
            files = {"cert-file": "member.crt", "key-file": "member.key", "trusted-ca-file": "ca.crt"}
            for side in ("", "peer-"):
                settings |= {side + flag: f"{self.keys}/{file}" for flag, file in files.items()} | {f"{side}client-cert-auth": "true"}
        return settings | self.further_settings

    def install(self, host: Host) -> None:
        """Installs and enables etcd, but does not start it."""
        host.install(tools.program("etcd"), "/usr/local/bin/etcd")
        host.run("id etcd || useradd --system --user-group --no-log-init etcd")
        unit = f"[Unit]\nAfter=network.target\n[Service]\nType=notify\n{self.configure(host)}[Install]\nWantedBy=multi-user.target\n"
        host.write(f"{UNITS}/etcd.service", unit)
        self.set_owners(host)
        host.run("systemctl enable --quiet etcd")

    def configure(self, host: Host) -> str:
        """Writes etcd's settings, and returns the rest of its unit's section `[Service]`."""
        raise NotImplementedError

    def set_owners(self, host: Host) -> None:
        """Sets the owners and the modes of etcd's files, as each run of the playbook does."""
        # etcd creates its WAL beside the directory, and then renames it.
        wal_parent = os.path.dirname(str(self.further_settings.get("wal-dir", "")))
        directories = " ".join(path for path in (self.data_dir, self.keys, wal_parent) if path)
        host.run(f"mkdir -p {directories}; chown -R etcd:etcd {directories}; chmod 700 {directories}")

    def run(self, script: str) -> str:
        output = self.workstation.run(script)
        if "kelson cluster" in script:
            print(f"$ {script}\n{output}")
        return output

    def fails(self, script: str, text: str) -> str:
        status, output = self.workstation.attempt(script)
        print(f"$ {script}\n{output}")
        assert status and text in output, f"this should fail with {text!r}: {script}"
        return output

    @property
    def adopt(self) -> str:
        return f"kelson cluster adopt prod {' '.join(host.address for host in self.members)} --yes"

    def await_members(self, *members: Host) -> None:
        for host in members or self.members:
            read = f"ETCDCTL_COMMAND_TIMEOUT=2s ETCDCTL_ENDPOINTS={self.url(host, 2379)} kelson get /"
            eventually(f"a read from {host.name}", lambda read=read: self.workstation.attempt(read)[0] == 0)

    def serves(self, program: str, *members: Host) -> None:
        """Checks that `program` alone runs on `members`, and that each has exactly what was written. It then writes one more key."""
        self.await_members(*members)
        for host in members or self.members:
            programs = host.run("for FILE in /proc/[0-9]*/exe; do readlink $FILE || true; done").split()
            servers = ["kelson" if "kelson" in Path(path).name else "etcd" for path in programs if Path(path).name.startswith(("etcd", "kelson"))]
            assert servers == [program], (host.name, programs)
            lines = self.run(f"ETCDCTL_ENDPOINTS={self.url(host, 2379)} kelson get /app/ --prefix").split()
            assert dict(zip(lines[::2], lines[1::2], strict=True)) == self.written, (host.name, lines)
        self.put(f"key-{len(self.written)}")

    def files(self) -> list[str]:
        """Returns the files of all hosts with their owners and modes, and the checksums of those in /etc."""
        listing = "find /etc /usr/local/bin /srv /var/lib -path '*/member/*' -o -printf '%p %u:%g %m\\n'; find /etc -type f -exec cksum {} +"
        return [host.run(listing) for host in self.hosts]

    def reboot(self) -> None:
        """Cuts the power of all members at once, and boots them."""
        for action in (Host.power_off, Host.power_on, Host.wait_until_booted):
            for host in self.members:
                action(host)

    def application(self, *flags: str) -> AbstractContextManager[list[str]]:
        """Checks that a Go client loses no acknowledged write, event or lease during the context. The list then receives its summary."""
        return writing(self.workstation, "application", *flags, variables=self.variables)


def as_variables(settings: dict[str, object]) -> str:
    return "".join(f"ETCD_{name.upper().replace('-', '_')}={value}\n" for name, value in settings.items())


class Kubespray(Layout):
    """Variables in /etc/etcd.env, slow timers, and a unit that runs as root. Autobase differs only in its paths and its user."""

    keys = "/etc/ssl/etcd/ssl"

    def configure(self, host: Host) -> str:
        settings = {"election-timeout": 5000, "heartbeat-interval": 250, "auto-compaction-retention": 8, "metrics": "basic"}
        settings |= {"initial-cluster-state": "new", "initial-cluster-token": "k8s_etcd"} | self.settings(host)
        host.write("/etc/etcd.env", as_variables(settings) + f"ETCDCTL_CACERT={self.keys}/ca.crt\n", 0o640)
        return "User=root\nEnvironmentFile=/etc/etcd.env\nExecStart=/usr/local/bin/etcd\nNotifyAccess=all\nRestart=always\nRestartSec=10s\nLimitNOFILE=40000\n"


class Pigsty(Layout):
    """A YAML file, the user etcd, data outside of /var/lib, and TLS without client certificates."""

    keys = "/etc/etcd"
    data_dir = "/srv/data/etcd"

    def configure(self, host: Host) -> str:
        settings = self.settings(host)
        lines = []
        for section, side in (("client", ""), ("peer", "peer-")):
            del settings[f"{side}client-cert-auth"]
            lines += [f"{section}-transport-security:", *(f"  {name}: {settings.pop(side + name)}" for name in ("cert-file", "key-file", "trusted-ca-file"))]
        lines += [f"{name}: {value}" for name, value in settings.items()]
        host.write("/etc/etcd/etcd.conf", "\n".join(lines) + "\nquota-backend-bytes: 17179869184\n")
        return "User=etcd\nExecStart=/usr/local/bin/etcd --config-file /etc/etcd/etcd.conf\nRestart=on-failure\nLimitNOFILE=65536\nNice=-10\n"

    def enable_auth(self) -> None:
        self.run("kelson user add root:secret; kelson user grant-role root root; kelson auth enable")
        self.issue("client")
        self.export(ETCDCTL_USER="root:secret", ETCDCTL_CERT=f"{PKI}/client.crt", ETCDCTL_KEY=f"{PKI}/client.key")


class Debian(Layout):
    """The package etcd-server with flags in /etc/default/etcd. Its purge deletes the data and the user."""

    data_dir = "/var/lib/etcd/default"

    def install(self, host: Host) -> None:
        # The package would otherwise start a cluster of one member, before its settings are written.
        dpkg.create_database(host)
        host.write("/usr/sbin/policy-rc.d", "#!/bin/sh\nexit 101\n", 0o755)
        dpkg.install(host, dpkg.debians_etcd())
        flags = " ".join(f"--{name}={value}" for name, value in self.settings(host).items() if name not in ("name", "data-dir"))
        # The unit sets ETCD_NAME, and etcd refuses a flag whose variable is set.
        host.write("/etc/default/etcd", f'ETCD_NAME={self.names[host]}\nDAEMON_ARGS="{flags}"\n')
        host.run("rm /usr/sbin/policy-rc.d")
        self.set_owners(host)


class DebianWithTls(Debian):
    keys = "/etc/etcd/tls"
