"""One host on which `kelson-move` switches a member between etcd and Kelson. etcd's settings are deliberately awkward."""

from collections.abc import Iterable

from e2e.lab import tools
from e2e.lab.hosts import Lab
from e2e.lab.site import install_by_hand
from e2e.lab.waiting import eventually
from e2e.migration.layouts import write_unit

DATA = "/var/lib/etcd/my data"
DIRECTORIES = f"--data-dir '{DATA}' --wal-dir /var/lib/wal"
# A value that breaks any careless quoting.
AWKWARD = """it's "a" $(b) `c` \\ %d"""
# The WAL directory is relative to the working directory of etcd's unit, which is /.
VARIABLES = {"ETCD_DATA_DIR": DATA, "ETCD_WAL_DIR": "var/lib/wal", "ETCD_INITIAL_CLUSTER_TOKEN": AWKWARD}
FLAGS = (
    *("--name", AWKWARD, "--metrics", AWKWARD, "--metrics", "basic"),
    *("--listen-client-urls", "http://127.0.0.1:2379,https://127.0.0.1:2381", "--advertise-client-urls", "http://127.0.0.1:2379"),
    *("--heartbeat-interval", "20", "--election-timeout", "200", "--log-outputs", "stderr,/run/etcd.log"),
    *("--cert-file", "/etc/m.crt", "--key-file", "/etc/m.key"),
)
# etcd creates its WAL beside the WAL directory and then renames it, so it must be able to write to /var/lib.
PREPARE = """groupadd --system keys; usermod --append --groups keys kelson
for NAME in etcd other; do useradd --system --user-group $NAME; done
install -d -o etcd -g etcd /var/lib/etcd /var/lib/wal; chmod 777 /var/lib
install -m 666 -o etcd /dev/null /run/etcd.log
mkdir /etc/kelson; echo '# edited' > /etc/kelson/kelson.env
openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -noenc -subj /CN=m -keyout /etc/m.key -out /etc/m.crt; chmod 644 /etc/m.key"""
STATE = """find /etc -printf '%p %T@\\n'; find /var/lib -maxdepth 3 -type d -printf '%p %u\\n'
systemctl show --property MainPID etcd kelson"""


def quoted(text: str) -> str:
    """Returns `text` in the double quotes of a unit or of an environment file."""
    return '"' + text.replace("\\", "\\\\").replace('"', '\\"') + '"'


class SingleHost:
    """A host with both units, on which etcd serves at first."""

    def __init__(self, lab: Lab) -> None:
        tools.require("openssl")
        self.host = lab.add_host("m1", "10.0.0.1")
        self.run, self.attempt = self.host.run, self.host.attempt
        self.written: list[str] = []
        install_by_hand(self.host, tools.kelson())
        self.host.install(tools.program("etcd"), "/usr/local/bin/etcd")
        self.host.install(tools.ROOT / "deploy/systemd/kelson-move", "/usr/local/bin/kelson-move")
        self.run(PREPARE)
        self.restart_etcd()

    def restart_etcd(self, variables: dict[str, str] = VARIABLES, flags: Iterable[str] = FLAGS, service: str = "") -> None:
        """Starts etcd with these settings, and checks that it serves. `service` has further lines for the unit's section `[Service]`."""
        self.host.write("/etc/etcd.env", "".join(f"{name}={quoted(value)}\n" for name, value in variables.items()))
        arguments = " ".join(quoted(word).replace("%", "%%").replace("$", "$$") for word in flags)
        unit = f"[Service]\nType=notify\nUser=etcd\nEnvironmentFile=/etc/etcd.env\nExecStart=/usr/local/bin/etcd {arguments}\n{service}"
        write_unit(self.host, "etcd.service", unit + "[Install]\nWantedBy=multi-user.target\n")
        # systemd limits the number of starts in ten seconds, and `reset-failed` resets that count.
        self.run("systemctl enable --quiet etcd; systemctl reset-failed etcd; systemctl restart etcd")
        self.serves("etcd")

    def is_kelson_enabled(self) -> bool:
        return self.host.unit_property("UnitFileState") == "enabled"

    def exists(self, path: str) -> bool:
        return self.attempt(f"test -e '{path}'")[0] == 0

    def serves(self, unit: str) -> None:
        """Checks that `unit` alone runs and has every key that was written, and writes one more."""

        def responds() -> bool:
            # Neither unit needs a restart in these tests, so there is no reason to wait for one.
            assert self.host.unit_property("SubState", unit) not in ("failed", "auto-restart"), self.host.journal(unit)[-3000:]
            return self.attempt("kelson get / --command-timeout 1s")[0] == 0

        eventually(f"a read from {unit}", responds)
        assert [name for name in ("etcd", "kelson") if self.host.unit_property("MainPID", name) != "0"] == [unit]
        assert self.is_kelson_enabled() == (unit == "kelson")
        assert self.run("kelson get --prefix key --keys-only --command-timeout 1m").split() == self.written
        self.written.append(f"key{len(self.written):03}")
        self.run(f"kelson put {self.written[-1]} value --command-timeout 1m")

    def move(self, directories: str = DIRECTORIES) -> str:
        """Moves the member to Kelson, and returns the output."""
        output = self.run(f"kelson-move from-etcd {directories}")
        self.serves("kelson")
        return output

    def go_back(self, directories: str = DIRECTORIES) -> None:
        self.run(f"kelson-move to-etcd {directories}; kelson-move start-etcd {directories}")
        self.serves("etcd")

    def delete_old_files(self) -> None:
        """Deletes the files that a round trip has kept for an undo."""
        self.run(f"rm -rf '{DATA}'/member.* /var/lib/wal/wal.*")

    def changes_nothing(self, arguments: str, text: str, status: int = 1) -> None:
        """Checks that `kelson-move` prints `text` and exits with `status`, and changes no setting, directory or process."""
        before, result = self.run(STATE), self.attempt(f"kelson-move {arguments}")
        assert result[0] == status and text in result[1], f"kelson-move {arguments} has exited with {result[0]}:\n{result[1]}"
        assert self.run(STATE) == before, arguments
