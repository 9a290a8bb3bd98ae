"""etcd on the machines of lab.py, as kubespray, Pigsty, Debian's package and kubeadm set it up.

The users, paths, modes, timers and sources of settings follow the defaults of those projects. KELSON_ETCD_DIR has the etcd.
"""

import os
import shlex
import shutil
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from lab import HERE, ROOT, Machine, create_lab, eventually, shell
from managed import Site

NEW_CERTIFICATE = "openssl req -config /dev/null -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -noenc -days 99"
ETCD_IMAGE, KELSON_IMAGE = "registry.example/etcd:3", "registry.example/kelson/etcd:3.7.1-kelson"
# The registry is /srv/registry.
CRICTL = """#!/bin/sh
IMAGE=$(echo "${2-}" | tr / _)
case $1 in
  version) ;;
  inspecti) test -d "/var/lib/images/$IMAGE" ;;
  pull) cp -a "/srv/registry/$IMAGE" /var/lib/images/ ;;
  *) exit 1 ;;
esac
"""


def etcd_program() -> Path:
    return Path(os.environ.get("KELSON_ETCD_DIR", ROOT / "target/peers"), "etcd").resolve()


def write(machine: Machine, path: str, text: str, mode: int = 0o644) -> None:
    file = machine.root / path.removeprefix("/")
    file.parent.mkdir(parents=True, exist_ok=True)
    file.write_text(text)
    file.chmod(mode)


def issue(name: str, address: str = "127.0.0.1") -> None:
    """Writes NAME.crt and NAME.key to the lab's directory. The certificate serves as a server's and as a client's."""
    extensions = ["basicConstraints=CA:FALSE", "extendedKeyUsage=serverAuth,clientAuth", f"subjectAltName=IP:127.0.0.1,IP:{address}"]
    options = " ".join(f"-addext {extension}" for extension in extensions)
    shell(f"{NEW_CERTIFICATE} -subj /CN={name} -CA ca.crt -CAkey ca.key -keyout {name}.key -out {name}.crt {options} 2> /dev/null")


class Layout(Site):
    """A running etcd cluster, and a workstation with root's credentials in its variables."""

    # Where a machine has its certificates, if the cluster uses TLS.
    keys: str | None = None
    data_dir = "/var/lib/etcd"
    # What `adopt` needs besides the addresses.
    adopt_flags = ""

    def __init__(self, members: int = 3, spare_machines: int = 0, **settings: object) -> None:
        """`settings` are further flags of etcd, with underscores for dashes."""
        self.workstation, self.machines = create_lab(members + spare_machines)
        self.members = self.machines[:members]
        self.directory, self.written = self.workstation.home / "prod", {}
        self.further_settings = {name.replace("_", "-"): value for name, value in settings.items()}
        self.scheme = "https" if self.keys else "http"
        self.variables = {"ETCDCTL_ENDPOINTS": ",".join(self.url(machine, 2379) for machine in self.members)}
        if self.keys:
            shell(f"{NEW_CERTIFICATE} -subj /CN=ca -addext basicConstraints=critical,CA:TRUE -keyout ca.key -out ca.crt 2> /dev/null")
            issue("root")
            files = {"CACERT": "ca.crt", "CERT": "root.crt", "KEY": "root.key"}
            self.variables |= {f"ETCDCTL_{name}": str(Path(file).resolve()) for name, file in files.items()}
        self.export(**self.variables, ETCDCTL_COMMAND_TIMEOUT="1m")
        for machine in self.members:
            self.install(machine)
        for machine in self.members:
            machine.run("systemctl boot")
        self.await_members()
        self.put("first")

    def export(self, **variables: str) -> None:
        self.variables |= variables
        self.workstation.run("export " + shlex.join(f"{name}={value}" for name, value in variables.items()))

    def url(self, machine: Machine, port: int) -> str:
        return f"{self.scheme}://{machine.address}:{port}"

    def settings(self, machine: Machine) -> dict[str, object]:
        """Returns etcd's flags for `machine`, and gives it its certificates."""
        settings = {
            "name": machine.name,
            "data-dir": self.data_dir,
            "listen-client-urls": f"{self.url(machine, 2379)},{self.scheme}://127.0.0.1:2379",
            "advertise-client-urls": self.url(machine, 2379),
            "listen-peer-urls": self.url(machine, 2380),
            "initial-advertise-peer-urls": self.url(machine, 2380),
            "initial-cluster": ",".join(f"{member.name}={self.url(member, 2380)}" for member in self.members),
        }
        if self.keys:
            issue(machine.name, machine.address)
            for source, name in (("ca.crt", "ca.crt"), (f"{machine.name}.crt", "member.crt"), (f"{machine.name}.key", "member.key")):
                write(machine, f"{self.keys}/{name}", Path(source).read_text(), 0o600)
            files = {"cert-file": "member.crt", "key-file": "member.key", "trusted-ca-file": "ca.crt"}
            for side in ("", "peer-"):
                settings |= {side + name: f"{self.keys}/{file}" for name, file in files.items()} | {f"{side}client-cert-auth": "true"}
        return settings | self.further_settings

    def install(self, machine: Machine) -> None:
        """Installs etcd, and enables it."""
        shutil.copy(etcd_program(), machine.root / "usr/local/bin/etcd")
        machine.run("id etcd || useradd --system --user-group --no-log-init etcd")
        write(machine, "/etc/systemd/system/etcd.service", "[Unit]\nAfter=network.target\n[Service]\nType=notify\n" + self.configure(machine))
        self.set_owners(machine)
        machine.run("systemctl enable etcd")

    def configure(self, machine: Machine) -> str:
        """Writes etcd's settings, and returns the rest of its unit."""
        raise NotImplementedError

    def set_owners(self, machine: Machine) -> None:
        """Sets the owners and the modes of etcd's files, as each run of the playbook does."""
        # etcd creates its WAL beside the directory, and then renames it.
        wal_parent = os.path.dirname(self.further_settings.get("wal-dir", ""))
        directories = " ".join(path for path in (self.data_dir, self.keys, wal_parent) if path)
        machine.run(f"mkdir -p {directories}; chown -R etcd:etcd {directories}; chmod 700 {directories}")

    def run(self, script: str) -> str:
        output = self.workstation.run(script)
        if "kelson cluster" in script:
            print(f"$ {script}\n{output}")
        return output

    def fails(self, script: str, text: str) -> str:
        status, output = self.workstation.attempt(script)
        print(f"$ {script}\n{output}")
        assert status and text in output, f"this should fail with {text!r}"
        return output

    @property
    def adopt(self) -> str:
        return f"kelson cluster adopt prod {' '.join(machine.address for machine in self.members)} {self.adopt_flags} --yes"

    def await_members(self, *members: Machine) -> None:
        for machine in members or self.members:
            read = f"ETCDCTL_COMMAND_TIMEOUT=2s ETCDCTL_ENDPOINTS={self.url(machine, 2379)} kelson get /"
            eventually(machine.name, lambda read=read: self.workstation.attempt(read)[0] == 0)

    def serves(self, program: str, *members: Machine) -> None:
        """Checks that `program` alone runs on `members`, and that each has exactly what was written. It then writes one more key."""
        self.await_members(*members)
        for machine in members or self.members:
            programs = machine.run("for FILE in /proc/[0-9]*/exe; do readlink $FILE || true; done").split()
            servers = ["kelson" if "kelson" in Path(path).name else "etcd" for path in programs if Path(path).name.startswith(("etcd", "kelson"))]
            assert servers == [program], (machine.name, programs)
            lines = self.run(f"ETCDCTL_ENDPOINTS={self.url(machine, 2379)} kelson get /app/ --prefix").split()
            assert dict(zip(lines[::2], lines[1::2], strict=True)) == self.written, (machine.name, lines)
        self.put(f"key-{len(self.written)}")

    def files(self) -> list[str]:
        """Returns the files of all machines with their owners and modes, and the checksums of those in /etc."""
        listing = "find /etc /usr/local/bin /srv /var/lib -path '*/member/*' -o -printf '%p %u:%g %m\\n'; find /etc -type f -exec cksum {} +"
        return [machine.run(listing) for machine in self.machines]

    def reboot(self) -> None:
        """Cuts the power of all members at once."""
        for action in (Machine.power_off, Machine.boot):
            for machine in self.members:
                action(machine)

    @contextmanager
    def application(self, *flags: str) -> Iterator[list[str]]:
        """Checks that a Go client loses no acknowledged write, event or lease meanwhile. The list gets its summary."""
        variables = [f"{name}={value}" for name, value in self.variables.items()]
        command = self.workstation.command(*variables, os.environ["KELSON_APPLICATION"], *flags)
        process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
        assert process.stdout.readline() == "writing\n"
        summary: list[str] = []
        yield summary
        summary.append(process.communicate("")[0].strip())
        print("Go client:", summary[0])
        assert process.returncode == 0


def as_variables(settings: dict[str, object]) -> str:
    return "".join(f"ETCD_{name.upper().replace('-', '_')}={value}\n" for name, value in settings.items())


class Kubespray(Layout):
    """Variables in /etc/etcd.env, slow timers, and a unit that runs as root. Autobase differs only in its paths and its user."""

    keys = "/etc/ssl/etcd/ssl"

    def configure(self, machine: Machine) -> str:
        settings = {"election-timeout": 5000, "heartbeat-interval": 250, "auto-compaction-retention": 8, "metrics": "basic"}
        settings |= {"initial-cluster-state": "new", "initial-cluster-token": "k8s_etcd"} | self.settings(machine)
        write(machine, "/etc/etcd.env", as_variables(settings) + f"ETCDCTL_CACERT={self.keys}/ca.crt\n", 0o640)
        return "User=root\nEnvironmentFile=/etc/etcd.env\nExecStart=/usr/local/bin/etcd\nNotifyAccess=all\nRestart=always\nRestartSec=10s\nLimitNOFILE=40000\n"


class Pigsty(Layout):
    """A YAML file, the user etcd, data outside of /var/lib, and TLS without client certificates."""

    keys = "/etc/etcd"
    data_dir = "/srv/data/etcd"

    def configure(self, machine: Machine) -> str:
        settings = self.settings(machine)
        lines = []
        for section, side in (("client", ""), ("peer", "peer-")):
            del settings[f"{side}client-cert-auth"]
            lines += [f"{section}-transport-security:", *(f"  {name}: {settings.pop(side + name)}" for name in ("cert-file", "key-file", "trusted-ca-file"))]
        lines += [f"{name}: {value}" for name, value in settings.items()]
        write(machine, "/etc/etcd/etcd.conf", "\n".join(lines) + "\nquota-backend-bytes: 17179869184\n")
        return "User=etcd\nExecStart=/usr/local/bin/etcd --config-file /etc/etcd/etcd.conf\nRestart=on-failure\nLimitNOFILE=65536\nNice=-10\n"

    def enable_auth(self) -> None:
        self.run("kelson user add root:secret; kelson user grant-role root root; kelson auth enable")
        issue("client")
        self.export(ETCDCTL_USER="root:secret", ETCDCTL_CERT=str(Path("client.crt").resolve()), ETCDCTL_KEY=str(Path("client.key").resolve()))


class Debian(Layout):
    """Flags in /etc/default/etcd, and a package whose purge deletes the data and the user."""

    data_dir = "/var/lib/etcd/default"

    def configure(self, machine: Machine) -> str:
        flags = " ".join(f"--{name}={value}" for name, value in self.settings(machine).items() if name != "data-dir")
        write(machine, "/etc/default/etcd", f'DAEMON_ARGS="{flags}"\n')
        write(machine, "/var/lib/dpkg/info/etcd-server.postrm", "rm -rf /var/lib/etcd; userdel etcd\n")
        machine.run("install -d -m 700 -o etcd -g etcd /var/lib/etcd")
        unit = f"Environment=ETCD_DATA_DIR={self.data_dir}\nEnvironmentFile=-/etc/default/%p\nUser=etcd\n"
        return unit + "ExecStart=/usr/local/bin/etcd $DAEMON_ARGS\nRestart=on-abnormal\nLimitNOFILE=65536\n"

    def purge(self, machine: Machine) -> None:
        machine.run("sh /var/lib/dpkg/info/etcd-server.postrm; rm -r /var/lib/dpkg /etc/default/etcd /etc/systemd/system/etcd.service /usr/local/bin/etcd")


class DebianWithTls(Debian):
    keys = "/etc/etcd/tls"


class Kubeadm(Layout):
    """A static pod, whose machine has a certificate for health checks."""

    keys = "/etc/kubernetes/pki/etcd"
    manifest = "/etc/kubernetes/manifests/etcd.yaml"
    adopt_flags = f"--image {KELSON_IMAGE}"

    def install(self, machine: Machine) -> None:
        flags = "".join(f"    - --{name}={value}\n" for name, value in sorted(self.settings(machine).items()))
        head = "apiVersion: v1\nkind: Pod\nmetadata:\n  labels:\n    component: etcd\n  name: etcd\nspec:\n  containers:\n"
        write(machine, self.manifest, f"{head}  - command:\n    - etcd\n{flags}    image: {ETCD_IMAGE}\n    name: etcd\n  hostNetwork: true\n", 0o600)
        issue("healthcheck-client")
        for name in ("healthcheck-client.crt", "healthcheck-client.key"):
            write(machine, f"{self.keys}/{name}", Path(name).read_text(), 0o600)
        write(machine, "/usr/local/bin/crictl", CRICTL, 0o755)
        for image, program in ((ETCD_IMAGE, etcd_program()), (KELSON_IMAGE, os.environ["KELSON"])):
            directory = machine.root / "srv/registry" / image.replace("/", "_")
            directory.mkdir(parents=True)
            (directory / "etcd").symlink_to(program)
        write(machine, "/etc/systemd/system/kubelet.service", f"[Service]\nExecStart={sys.executable} -BS {HERE / 'kubelet.py'}\n")
        machine.run(f"mkdir /var/lib/images; crictl pull {ETCD_IMAGE}; systemctl enable kubelet")
