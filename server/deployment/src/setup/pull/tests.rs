//! Merges between directories on disk, of which one stands for the machines.

use std::fs;
use std::path::Path;

use tempfile::TempDir;

use super::*;
use crate::setup::certificate::Certificate;
use crate::setup::cluster_env::ClusterEnv;
use crate::setup::revocation::Revoked;
use crate::setup::rotation::{Rotation, Stage};
use crate::setup::settings::{self, Unit};
use crate::setup::{clients, secrets, testing};

/// A cluster's directory.
struct Copy(TempDir);

impl Copy {
    fn empty() -> Self {
        Self(tempfile::tempdir().unwrap())
    }

    /// Returns the directory of a cluster of three members that has run, with the client `app`.
    fn new() -> Self {
        let copy = Self::empty();
        copy.run("init m1=10.0.0.1 m2=10.0.0.2 m3=10.0.0.3");
        copy.run("client app");
        copy.edit(environment::CLUSTER_STATE, "existing");
        copy
    }

    /// Returns a new directory, and a copy of it.
    fn twice() -> (Self, Self) {
        let current = Self::new();
        (current.duplicate(), current)
    }

    fn duplicate(&self) -> Self {
        Self(testing::copy_of(self.path()))
    }

    fn path(&self) -> &Path {
        self.0.path()
    }

    fn open(&self) -> Directory {
        Directory::open_or_empty(self.path()).unwrap()
    }

    fn read(&self, file: &str) -> Vec<u8> {
        fs::read(self.path().join(file)).unwrap()
    }

    fn change(&self, plan: impl FnOnce(&mut Directory)) {
        let mut directory = self.open();
        plan(&mut directory);
        directory.commit().unwrap();
    }

    /// Runs `kelson init` or a subcommand of `kelson certs`.
    fn run(&self, line: &str) {
        testing::run(self.path(), line);
    }

    /// Sets a variable as an editor does.
    fn edit(&self, variable: &str, value: &str) {
        self.change(|directory| {
            for member in directory.members().unwrap() {
                environment::set(directory, &member, variable, value).unwrap();
            }
        });
    }

    /// Sets a variable as `apply --set` does.
    fn set(&self, variable: &str, value: &str) {
        self.edit(variable, value);
        self.change(|directory| trust_log::record(directory, Change::Set { variable }).unwrap());
    }

    fn setting(&self, member: &str, variable: &str) -> Option<String> {
        settings::of_member(&self.open(), member).unwrap().remove(variable)
    }

    /// Returns the machine of the member `mN`, after an `apply` from this directory.
    fn machine(&self, number: usize) -> Installation {
        let mut files = settings::read_files(&self.open(), &format!("m{number}")).unwrap();
        files.insert(clients::FILE.to_owned(), self.read(clients::FILE));
        Installation::new(format!("10.0.0.{number}"), Some("c".to_owned()), files, &Unit::default())
    }

    /// Pulls from `machines`, and checks that a second pull changes nothing.
    fn pull(&self, machines: &[Installation]) -> Update {
        let mut directory = self.open();
        let update = plan(&mut directory, machines, None, &Login::default()).unwrap();
        directory.commit().unwrap();
        let second = plan(&mut self.open(), machines, None, &Login::default()).unwrap();
        assert_eq!(second.changed_paths, [""; 0]);
        update
    }

    fn is_revoked(&self, certificate: &[u8]) -> bool {
        Revoked::parse(&self.read("m1/client-ca.crl"))
            .unwrap()
            .contains(&Certificate::first_in(certificate).unwrap())
    }
}

#[test]
fn a_current_directory_stays_as_it_is() {
    let current = Copy::new();
    let update = current.pull(&[1, 2, 3].map(|number| current.machine(number)));
    assert_eq!((update.changed_paths, update.notes), (Vec::new(), Vec::new()));
}

#[test]
fn an_old_copy_gets_every_change_although_one_machine_has_missed_them_and_another_is_lost() {
    let (current, old) = Copy::twice();
    fs::remove_file(old.path().join("archive.key")).unwrap();
    let machine_that_was_off = current.machine(2);
    let app = current.read("app.crt");
    current.set("ETCD_LOG_LEVEL", "warn");
    for line in [
        "revoke app",
        "renew --tls-san=lb.example.com",
        "init --archive-url=file:///archive",
        "member m4=10.0.0.4",
    ] {
        current.run(line);
    }
    let new_key = secrets::new_data_key().unwrap();
    current.change(|directory| {
        for member in directory.members().unwrap() {
            directory.prepend(&format!("{member}/data.keys"), &new_key).unwrap();
        }
    });
    let old_settings = old.read("m1/kelson.env");
    let update = old.pull(&[current.machine(1), machine_that_was_off]);

    assert_eq!(old.open().members().unwrap(), ["m1", "m2", "m3", "m4"]);
    for member in ["m1", "m2", "m3", "m4"] {
        assert_eq!(old.setting(member, "ETCD_LOG_LEVEL").as_deref(), Some("warn"), "{member}");
        assert_eq!(old.setting(member, "ETCD_ARCHIVE_URL").as_deref(), Some("file:///archive"), "{member}");
        assert_eq!(old.read(&format!("{member}/data.keys")), current.read("m1/data.keys"), "{member}");
        assert_eq!(old.read(&format!("{member}/client-ca.crl")), current.read("client-ca.crl"), "{member}");
    }
    assert!(old.is_revoked(&app));
    assert_eq!(old.read("m1/server.crt"), current.read("m1/server.crt"));
    assert_eq!(old.read(".pulled/1/m1/kelson.env"), old_settings);
    assert_eq!(ClusterEnv::read(&old.open()).unwrap().endpoints.len(), 4);
    assert!(update.notes.concat().contains("CANNOT be restored"), "{:?}", update.notes);
}

#[test]
fn a_damaged_file_of_a_host_replaces_no_usable_one() {
    let copy = Copy::new();
    for file in ["peer.crt", "server.key", "client-ca.crt"] {
        let mut machines = [1, 2, 3].map(|number| copy.machine(number));
        machines[2].source.files.insert(file.to_owned(), Vec::new());
        let update = copy.pull(&machines);
        assert_eq!(update.changed_paths, [""; 0]);
        let notes = update.notes.concat();
        assert!(notes.contains("host of m3") && notes.contains(file), "{notes}");
    }
}

#[test]
fn an_edit_that_is_replaced_is_named() {
    let copy = Copy::new();
    let machines = [1, 2, 3].map(|number| copy.machine(number));
    copy.edit("ETCD_LOG_LEVEL", "warn");
    let notes = copy.pull(&machines).notes.concat();
    assert!(notes.contains("values of ETCD_LOG_LEVEL. If you edited"), "{notes}");
}

#[test]
fn a_pull_from_a_machine_without_data_hides_no_change_from_the_other_members() {
    let (current, old) = Copy::twice();
    current.edit("ETCD_LOG_LEVEL", "warn");
    let mut retired = current.machine(3);
    retired.cluster_id = None;
    let notes = old.pull(&[retired]).notes.concat();
    assert!(notes.contains("If a member's address has changed"), "{notes}");
    assert_eq!(old.setting("m1", "ETCD_LOG_LEVEL").as_deref(), Some("warn"));
}

#[test]
fn a_lost_member_gets_a_change_that_no_log_has() {
    let (current, old) = Copy::twice();
    old.change(|directory| environment::set(directory, "m3", "ETCD_LEADER_PRIORITY", "5").unwrap());
    current.edit("ETCD_ARCHIVE_URL", "file:///archive");
    old.pull(&[current.machine(1), current.machine(2)]);
    assert_eq!(old.setting("m3", "ETCD_ARCHIVE_URL").as_deref(), Some("file:///archive"));
    assert_eq!(old.setting("m3", "ETCD_LEADER_PRIORITY").as_deref(), Some("5"));
}

#[test]
fn a_change_that_no_machine_has_got_stays_and_a_revocation_grows() {
    let (current, old) = Copy::twice();
    current.run("client other");
    let other = current.read("other.crt");
    current.run("revoke other");
    current.run("renew");
    old.set("ETCD_LOG_LEVEL", "warn");
    old.run("init --archive-url=file:///archive");
    old.run("revoke app");
    old.run("member m4=10.0.0.4");
    old.pull(&[1, 2, 3].map(|number| current.machine(number)));
    assert_eq!(old.setting("m1", "ETCD_LOG_LEVEL").as_deref(), Some("warn"));
    assert_eq!(old.setting("m1", "ETCD_ARCHIVE_URL").as_deref(), Some("file:///archive"));
    assert_eq!(old.open().members().unwrap().len(), 4);
    assert!(
        old.is_revoked(&other)
            && old.is_revoked(&current.read("app.crt"))
            && !old.is_revoked(&current.read("root.crt"))
    );
}

#[test]
fn a_removed_member_leaves_although_its_machine_still_lists_it() {
    let (current, old) = Copy::twice();
    let removed_machine = current.machine(3);
    current.change(|directory| members::remove(directory, "m3").unwrap());
    old.pull(&[removed_machine, current.machine(1), current.machine(2)]);
    assert_eq!(old.open().members().unwrap(), ["m1", "m2"]);
    assert_eq!(old.read(".removed/m3.1/peer.key"), current.read(".removed/m3.1/peer.key"));
}

#[test]
fn a_revoked_root_gets_a_new_key() {
    let (current, old) = Copy::twice();
    current.run("revoke root");
    old.pull(&[1, 2, 3].map(|number| current.machine(number)));
    assert!(old.is_revoked(&old.read(".pulled/1/root.crt")) && !old.is_revoked(&old.read("root.crt")));
}

#[test]
fn a_directory_without_the_keys_of_the_cas_says_so_and_can_replace_them() {
    let (current, old) = Copy::twice();
    let rotate = |copy: &Copy, stage| copy.change(|directory| _ = Rotation::begin(directory, stage).unwrap());
    rotate(&current, Stage::Removal);
    for copy in [Copy::empty(), old] {
        let notes = copy.pull(&[current.machine(1), current.machine(2)]).notes.concat();
        assert!(notes.contains("is missing peer-ca.key and client-ca.key"), "{notes}");
        assert!(!copy.open().has("m3/peer.crt") && copy.open().has("m3/kelson.env"));
        rotate(&copy, Stage::Servers);
        let bundle = Certificate::all_in(&copy.read("m1/client-ca.crt"));
        assert!(bundle.len() == 2 && bundle[1] == Certificate::all_in(&current.read("client-ca.crt"))[0]);
        assert!(Certificate::first_in(&copy.read("m1/server.crt")).unwrap().names_issuer(&bundle[0]));
    }
}

#[test]
fn a_new_directory_issues_the_clients_that_the_machines_know_with_its_new_cas() {
    let current = Copy::new();
    current.run("client gone");
    current.run("revoke gone");
    let copy = Copy::empty();
    copy.pull(&[1, 2, 3].map(|number| current.machine(number)));
    let mut directory = copy.open();
    let mut rotation = Rotation::begin(&mut directory, Stage::Identities).unwrap();
    assert_eq!(rotation.new_clients(&directory).unwrap(), ["app", "root"]);
    directory.commit().unwrap();
    while rotation.stage != Stage::Done {
        copy.change(|directory| rotation.advance(directory).unwrap());
    }
    assert_eq!(Certificate::all_in(&copy.read("m1/peer-ca.crt")).len(), 1);
}

#[test]
fn a_member_that_was_not_read_keeps_the_clusters_server_names_when_it_moves() {
    let (current, old) = Copy::twice();
    let move_m3 = |copy: &Copy, member| {
        copy.change(|directory| {
            members::relocate(directory, &[MemberAddress::parse(member).unwrap()]).unwrap()
        })
    };
    current.run("renew --tls-san lb.example.com");
    move_m3(&current, "m3=10.0.0.4");
    old.pull(&[current.machine(1)]);
    move_m3(&old, "m3=10.0.0.14");
    assert!(Certificate::first_in(&old.read("m3/server.crt")).unwrap().is_valid_for("lb.example.com"));
    assert!(
        String::from_utf8_lossy(&old.read("cluster.env")).contains("M1=10.0.0.1 M2=10.0.0.2 M3=10.0.0.14\n")
    );
}

#[test]
fn names_that_an_old_copy_catches_up_with_outdate_no_other_copy() {
    let (current, old) = Copy::twice();
    current.run("renew --tls-san lb.example.com");
    old.pull(&[1, 3].map(|number| current.machine(number)));
    let certificate = Certificate::first_in(&old.read("m2/server.crt")).unwrap();
    assert!(certificate.is_valid_for("lb.example.com"));
    assert_eq!(old.read("m2/trust.log"), b"named lb.example.com\n");
}

#[test]
fn credentials_that_a_machine_has_lost_come_from_the_others() {
    let current = Copy::new();
    current.edit("GOOGLE_APPLICATION_CREDENTIALS", "/etc/kelson/google.json");
    let put_key = |key: &str| {
        current.change(|directory| {
            (1..=3).for_each(|number| directory.put(&format!("m{number}/google.json"), key));
            trust_log::record(directory, Change::Replaced { file: "google.json" }).unwrap();
        });
    };
    put_key("revoked");
    let old = current.duplicate();
    put_key("valid");
    fs::remove_file(current.path().join("m2/google.json")).unwrap();
    old.pull(&[1, 2, 3].map(|number| current.machine(number)));
    assert_eq!(old.read("m2/google.json"), b"valid");
}

/// Returns the node `cpN`, whose manifest was written when `cp3`, `cp4` and `cp5` were the members.
fn node(number: usize, settings: &str, log: &str) -> Installation {
    let flags = format!(
        "--name=cp{number} --data-dir=/var/lib/etcd --initial-advertise-peer-urls=http://10.0.0.{number}:2380 \
         --initial-cluster=cp3=http://10.0.0.3:2380,cp4=http://10.0.0.4:2380,cp5=http://10.0.0.5:2380"
    );
    let manifest = Unit::of_static_pod(flags.split(' ').map(str::to_owned).collect(), BTreeMap::new());
    let settings = format!("ETCD_NAME=cp{number}\nETCD_DATA_DIR=/var/lib/etcd\n{settings}\n");
    let files = [("kelson.env".to_owned(), settings.into()), (trust_log::FILE.to_owned(), log.into())];
    Installation::new(format!("10.0.0.{number}"), Some("c".to_owned()), files.into(), &manifest)
}

/// Pulls from a control plane whose members are `nodes`.
fn pull_nodes(copy: &Copy, nodes: &[Installation]) {
    let members = nodes.iter().map(|node| (node.name().to_owned(), node.peer_url())).collect();
    let listing = Listing { members, is_current: true, ..Listing::default() };
    copy.change(|directory| drop(plan(directory, nodes, Some(&listing), &Login::default()).unwrap()));
}

#[test]
fn a_node_that_kubeadm_has_removed_does_not_stay_for_the_manifests_that_list_it() {
    let copy = Copy::empty();
    pull_nodes(&copy, &[node(3, "", "")]);
    pull_nodes(&copy, &[node(4, "", ""), node(5, "", "")]);
    assert_eq!(copy.open().members().unwrap(), ["cp4", "cp5"]);
}

#[test]
fn the_settings_that_a_node_has_copied_are_completed() {
    // cp4 has joined without TLS. cp5 has a copy too, or a file that lists a node which kubeadm has removed.
    for list in ["", "ETCD_INITIAL_CLUSTER=cp1=http://10.0.0.1:2380"] {
        let copy = Copy::empty();
        let machines = [
            node(4, "ETCD_MAX_WALS=7", ""),
            node(5, &format!("ETCD_MAX_WALS=8\nAWS_REGION=north\n{list}"), ""),
        ];
        pull_nodes(&copy, &machines);
        assert_eq!(copy.setting("cp4", "ETCD_MAX_WALS").unwrap(), "7");
        for member in ["cp4", "cp5"] {
            let variables = settings::variables_in(&settings::read_files(&copy.open(), member).unwrap());
            assert_eq!(variables["AWS_REGION"], "north");
            assert_eq!(
                variables["ETCD_INITIAL_CLUSTER"],
                "cp4=http://10.0.0.4:2380,cp5=http://10.0.0.5:2380"
            );
        }
    }
}

#[test]
fn a_node_without_the_id_is_recognized_by_the_log_that_it_has_copied() {
    let line = "set ETCD_MAX_WALS #01020304\n";
    let log = trust_log::Log::parse(line.as_bytes());
    assert!(node(4, "", &format!("{line}set AWS_REGION #05060708\n")).descends_from(&log));
    for other in ["", "set ETCD_MAX_WALS #05060708\n"] {
        assert!(!node(4, "", other).descends_from(&log));
    }
    let mut marked = node(4, "", line);
    marked.set_id(b"another");
    assert!(!marked.descends_from(&log));
}
