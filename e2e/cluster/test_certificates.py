"""Checks what `kelson cluster` does about certificates that are expired, premature, missing or damaged."""

import pytest

from e2e.cluster.steps import APPLY, suggested_command
from e2e.lab.site import Site, expect
from e2e.lab.tools import require

# `openssl ca` is the only subcommand that can set the start of a certificate's validity.
CA_CONFIGURATION = """[ca]
default_ca = own
[own]
database = /tmp/index
new_certs_dir = /tmp
rand_serial = yes
unique_subject = no
copy_extensions = copy
default_md = sha256
policy = policy
[policy]
commonName = supplied
"""


def redate(site: Site, stem: str, ca: str, start: str, end: str) -> None:
    """Signs STEM.crt in the cluster directory again, with a validity such as from '-1 day' to '+1 year'."""
    require("openssl")
    site.workstation.write("/tmp/ca.cnf", CA_CONFIGURATION)
    first, last = (f"$(date -u -d '{when}' +%y%m%d%H%M%SZ)" for when in (start, end))
    site.run(f"""touch /tmp/index; openssl x509 -x509toreq -copy_extensions copy -in {stem}.crt -key {stem}.key -out /tmp/request
        openssl ca -batch -notext -config /tmp/ca.cnf -cert {ca}.crt -keyfile {ca}.key -in /tmp/request -out {stem}.crt \\
          -startdate {first} -enddate {last}""")


@pytest.mark.release
def test_hosts_with_expired_certificates_are_brought_back(lab):
    """First `replace` meets such a host, and then `recover` has to force one."""
    site = Site(lab, 3, 3)
    m1, m2, m3 = site.hosts
    site.run(f"{APPLY}; cp -R m3 ~/valid")
    site.put("first")
    for stem, ca in ("m3/peer", "peer-ca"), ("m3/server", "client-ca"):
        redate(site, stem, ca, "-1 year", "-1 day")
    expired = {name: (site.directory / "m3" / name).read_text() for name in ("peer.crt", "server.crt")}
    site.run("cp ~/valid/*.crt m3")

    def expire_on_host() -> None:
        m3.run("systemctl stop kelson")
        for name, text in expired.items():
            (m3.root / "etc/kelson" / name).write_text(text)

    expire_on_host()
    m3.run("systemctl start --no-block kelson")
    site.run("kelson cluster replace . m3 --yes")
    site.check(m1, m2, m3)
    expire_on_host()
    for host in m1, m2:
        host.run("systemctl stop kelson; rm -r /var/lib/kelson/member")
    site.run("kelson cluster recover . --yes")
    site.check(m1, m2, m3)


@pytest.mark.release
def test_a_missing_ca_or_key_file_is_named(lab):
    site = Site(lab, 1, 1)
    site.run(f"{APPLY}; mv root.key ~")
    output = site.fails(APPLY, "root.key does not exist")
    assert "recover" not in output and "invalid peer certificate" not in output
    site.run("mv ~/root.key .; rm client-ca.crt")
    output = site.fails(APPLY, "client-ca.crt does not exist")
    site.run(f"{suggested_command(output, 'kelson cluster pull')} --yes; {APPLY}")


@pytest.mark.release
def test_a_tls_error_suggests_no_recovery(lab):
    site = Site(lab, 1, 1)
    site.run(f"{APPLY}; kelson init ~/other m1=10.0.0.1; cp client-ca.crt ~")
    for mistake in "cp ~/other/client-ca.crt .", "cp ~/client-ca.crt ~/other/root.* .":
        output = site.fails(f"{mistake}; {APPLY}", "the state of the cluster is unknown")
        assert "kelson cluster re" not in output


@pytest.mark.release
def test_a_certificate_that_is_not_valid_yet_is_not_deployed(lab):
    site = Site(lab, 1, 1)
    site.run(APPLY)
    redate(site, "m1/server", "client-ca", "+2 days", "+1 year")
    for command in APPLY, "./push":
        site.refuses(command, "clock")
    site.run(f"{suggested_command(site.fails(APPLY, 'is not valid before'), 'kelson certs')}; {APPLY}")
    site.check(*site.hosts)


@pytest.mark.release
def test_a_damaged_certificate_on_a_lost_host_blocks_no_recovery_after_a_pull(lab):
    site = Site(lab, 3, 3)
    site.run(APPLY)
    site.put("first")
    for host in site.hosts[1:]:
        host.lose_disk()
    site.hosts[2].run("truncate -s 0 /etc/kelson/peer.crt")
    expect("damaged on the host of m3", site.run("kelson cluster pull . --yes"))
    site.run("kelson cluster recover . --yes --without m3")
    assert site.run("kelson get /app/first --print-value-only --endpoints https://10.0.0.1:2379").strip() == "value"
