"""What a dry run of `kelson cluster apply` makes of files that have CRLF line endings or cannot be read."""

import pytest

from e2e.lab.site import Site, expect

pytestmark = pytest.mark.release

DRY_RUN = "kelson cluster apply . --dry-run"


@pytest.fixture
def site(lab):
    site = Site(lab, 1, 1)
    site.hosts[0].run("mkdir /etc/kelson")
    return site


def test_files_with_crlf_give_the_same_plan_as_those_with_lf(site):
    site.run("kelson init . --archive-url file:///a")
    # The shell must not read cluster.env once that file has CRLF.
    run = site.workstation.run
    plan = run(DRY_RUN)
    run(r"sed -i 's/$/\r/' cluster.env */kelson.env")
    assert run(DRY_RUN) == plan
    run(f"{DRY_RUN} --set ETCD_LOG_LEVEL=warn")


def test_another_clusters_data_is_found_through_settings_with_crlf(site):
    (host,) = site.hosts
    host.write("/etc/kelson/kelson.env", " ETCD_DATA_DIR = /srv/other\r\n")
    site.run(DRY_RUN)
    host.write("/srv/other/member/snap/db", "")
    site.fails(DRY_RUN, "may hold the data of another cluster")


def test_a_file_that_cannot_be_read_is_not_taken_for_absent(site):
    """Permissions do not stop root, so each case uses a link to itself, a file that is too large, or a directory."""
    for fault, path in [("ln -s .removed", ".removed"), ("mkdir -p .removed/m2.1; truncate -s 17M", ".removed/m2.1/kelson.env")]:
        site.run(f"{fault} {path}")
        site.fails(DRY_RUN, path)
        site.run("rm -r .removed")
    for name in ("data.keys", "trust.log", "kelson.env"):
        site.hosts[0].run(f"mkdir /etc/kelson/{name}")
        site.fails(DRY_RUN, f"/etc/kelson/{name}")
        site.hosts[0].run(f"rmdir /etc/kelson/{name}")
    site.run(DRY_RUN)


def test_an_unreadable_key_of_the_workstation_gets_a_warning(site):
    output = site.run(f"rm peer-ca.key archive.key; mkdir archive.key; {DRY_RUN}")
    expect("not checked for a copy of archive.key", output)
    assert "peer-ca.key" not in output


def test_backups_are_not_encrypted_for_a_key_that_only_one_checkout_would_have(site):
    command = f"{DRY_RUN} --set ETCD_AUTO_BACKUP_DIR=/var/lib/kelson/backups"
    site.run("mv archive.key ../kept.key")
    site.fails(command, "age-keygen -o")
    site.run(f"{command} --set ETCD_ALLOW_PLAINTEXT_BACKUPS=true")
    expect("will be encrypted", site.run(f"mv ../kept.key archive.key; {command}"))
