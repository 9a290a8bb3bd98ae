//! The pure parts of an observation, on the files that `kelson init` writes.

mod recreated;

use std::time::Duration;

use super::differences::{BinaryState, Differences, set_flag};
use super::health::{self, Health, RunningKey, Work};
use super::progress::{Failure, Progress};
use super::revocations::Revocations;
use super::undone::Comparison;
use super::{ownership, start, target, validity};
use crate::cluster::desired::{self, Credentials, DesiredMember, Layout, Scope};
use crate::cluster::preflight;
use crate::cluster::remote::facts::{Facts, Listener};
use crate::cluster::world::{Condition, Data, Difference, Entry, Identity, Suffrage, View};
use crate::setup::certificate;
use crate::setup::digest::sha256_hex;
use crate::setup::directory::Directory;
use crate::setup::testing::copy_of;
use crate::setup::trust_log::Log;
use crate::setup::{revocation, testing};

/// Returns a new directory with the member `m1`, after the commands in `lines`.
fn new_directory(lines: &[&str]) -> tempfile::TempDir {
    let scratch = tempfile::tempdir().unwrap();
    ["init m1=10.0.0.1"].iter().chain(lines).for_each(|line| testing::run(scratch.path(), line));
    scratch
}

fn read_member(root: &std::path::Path) -> anyhow::Result<DesiredMember> {
    let directory = Directory::open(root)?;
    Ok(Layout::read(&directory, Layout::locations(&directory)?)?.members.remove(0))
}

/// Returns the member in the directory `root`.
fn member_in(root: &tempfile::TempDir) -> DesiredMember {
    read_member(root.path()).unwrap()
}

/// Returns the member of a new directory.
fn member() -> DesiredMember {
    member_with("")
}

/// Returns the facts of a machine on which `member` runs as it is.
fn running(member: &DesiredMember) -> Facts {
    Facts {
        is_running: true,
        environment: Some(member.variables.clone()),
        has_user: true,
        has_unit: true,
        settings: Some(member.variables.clone()),
        settings_file: member.files["kelson.env"].clone(),
        keys: member.files["data.keys"].clone(),
        trust_log: member.log(),
        issued: member.files["issued.json"].clone(),
        needed_files: member
            .needed_files
            .iter()
            .filter_map(|path| Some((path.clone(), member.file_at(path)?.to_vec())))
            .collect(),
        lists_issued_at: member
            .trust_files
            .iter()
            .filter_map(|path| Some((path.clone(), revocation::issue_time(member.file_at(path)?)?)))
            .collect(),
        digests: member.files.iter().map(|(path, contents)| (path.clone(), sha256_hex(contents))).collect(),
        data: Data::Of(Identity::default()),
        ..Facts::default()
    }
}

fn differences<'a>(member: &'a DesiredMember, facts: &'a Facts) -> Differences<'a> {
    Differences {
        member,
        facts,
        running_key: &RunningKey::Unreported,
        binary: BinaryState::Installed,
        scope: Scope::Everything,
    }
}

fn set(member: &mut DesiredMember, name: &str, value: &str) {
    member.variables.insert(name.to_owned(), value.to_owned());
}

#[test]
fn only_what_a_running_member_cannot_pick_up_is_a_reason_to_restart() {
    let mut member = member();
    set(&mut member, "ETCD_AUTH_TOKEN", "jwt,priv-key=/etc/kelson/jwt.key");
    let mut facts = running(&member);
    // systemd and a drop-in of the unit add these.
    facts.unit.variables.insert("AWS_PROFILE".to_owned(), "1".to_owned());
    facts
        .environment
        .as_mut()
        .unwrap()
        .extend(["INVOCATION_ID", "AWS_PROFILE"].map(|name| (name.to_owned(), "1".to_owned())));
    set(&mut member, "ETCD_INITIAL_CLUSTER_STATE", "existing");
    member.files.insert("server.crt".to_owned(), b"renewed".into());
    assert_eq!(
        Difference::list(&differences(&member, &facts).outdated()),
        "server.crt, ETCD_INITIAL_CLUSTER_STATE new -> existing"
    );
    assert!(differences(&member, &facts).restart_reasons().is_empty());

    member.files.insert("jwt.key".to_owned(), b"new".into());
    member.variables.remove("ETCD_COMPACT_NEAR_QUOTA");
    let reasons = differences(&member, &facts).restart_reasons();
    assert_eq!(Difference::list(&reasons), "ETCD_COMPACT_NEAR_QUOTA true -> (unset), jwt.key");
    assert!(differences(&member, &facts).delivery().marks_stale);
}

#[test]
fn no_secret_is_shown() {
    let mut member = member();
    let facts = running(&member);
    for name in
        ["AWS_SECRET_ACCESS_KEY", "VAULT_TOKEN", "ETCD_DISCOVERY_PASSWORD", "ETCD_ENCRYPTION_KEY_COMMAND"]
    {
        set(&mut member, name, "secret");
    }
    set(&mut member, "AWS_ENDPOINT_URL", "https://user:secret@host");
    let reasons = differences(&member, &facts).restart_reasons();
    assert_eq!(Difference::list(&reasons).matches("(unset) -> (hidden)").count(), 5, "{reasons:?}");
    assert_eq!(set_flag("AWS_SECRET_ACCESS_KEY", "secret"), "--set AWS_SECRET_ACCESS_KEY=VALUE");
}

#[test]
fn a_package_and_a_moved_directory_are_obstacles() {
    let mut member = member();
    let obstacle = |member: &DesiredMember, facts: &Facts| {
        differences(member, facts).obstacle("DIR").unwrap_or_default()
    };
    let facts =
        Facts { binary: "/usr/bin/kelson".to_owned(), binary_stamp: Some(String::new()), ..running(&member) };
    assert_eq!(obstacle(&member, &facts), "");
    let upgrade = Differences { binary: BinaryState::Absent, ..differences(&member, &facts) };
    assert!(upgrade.obstacle("DIR").unwrap().contains("package"));
    set(&mut member, "ETCD_WAL_DIR", "/srv/wal");
    assert!(obstacle(&member, &facts).contains("ETCD_WAL_DIR"));
}

#[test]
fn a_machine_is_foreign_only_while_it_runs_or_stores_another_member() {
    let (own, other) = (member(), member());
    let is_foreign =
        |facts: &Facts| ownership::foreign(&own, facts, &["ours".to_owned()].into(), "DIR").is_some();
    let stopped = Facts { is_running: false, ..running(&other) };
    assert!(!is_foreign(&running(&own)) && is_foreign(&running(&other)) && is_foreign(&stopped));
    assert!(!is_foreign(&Facts { data: Data::None, ..stopped }));
    let data = Data::Of(Identity { cluster_id: "ours".to_owned(), ..Identity::default() });
    assert!(!is_foreign(&Facts { data, ..Facts::default() }));
    let mut sibling = own.clone();
    set(&mut sibling, "ETCD_NAME", "m2");
    assert!(is_foreign(&running(&sibling)));
}

#[test]
fn a_member_fails_by_its_exit_or_by_missing_progress_and_never_by_the_length_of_its_work() {
    let health = Health {
        condition: Condition::NotServing(String::new()),
        work: Work::CatchingUp,
        ..Health::default()
    };
    let observe = |progress: &mut Progress, seconds, process: &str, usage: u64| {
        let (process, usage) = (Some(process.to_owned()), usage.to_string());
        progress.observe(
            Duration::from_secs(seconds),
            &Facts { is_running: true, process, usage, ..Facts::default() },
            &health,
        );
        progress.failure()
    };
    let mut progress = Progress::after_start(Duration::ZERO);
    assert!(
        (0..100)
            .all(|step| observe(&mut progress, 50 * step, "first", step).is_none() && !progress.is_settled())
    );
    assert_eq!(observe(&mut progress, 5100, "first", 99), Some(Failure::Stuck));
    assert_eq!(observe(&mut progress, 5101, "second", 100), Some(Failure::Exit));
}

#[test]
fn a_file_of_tls_that_a_member_could_not_load_is_refused() {
    let scratch = new_directory(&[]);
    let other_key = std::fs::read(scratch.path().join("root.key")).unwrap();
    for name in ["peer.key", "server.key", "peer.crt", "server.crt", "peer-ca.crt", "client-ca.crt"] {
        let path = scratch.path().join("m1").join(name);
        let sound = std::fs::read(&path).unwrap();
        std::fs::write(&path, &other_key).unwrap();
        let cause = format!("{:#}", read_member(scratch.path()).err().unwrap());
        assert!(cause.contains(&path.display().to_string()), "{cause}");
        std::fs::write(&path, sound).unwrap();
    }
    assert!(read_member(scratch.path()).is_ok());
}

#[test]
fn a_listed_peer_is_unknown_unless_the_directory_has_had_it() {
    let scratch = new_directory(&[]);
    let (own, stranger) = (member_in(&scratch), member());
    let mut facts = running(&own);
    let list = "m1=https://10.0.0.1:2380,m2=https://10.0.0.2:2380";
    facts.settings.as_mut().unwrap().insert("ETCD_INITIAL_CLUSTER".to_owned(), list.to_owned());
    let unknown = |member: &DesiredMember| {
        let directory = Directory::open(scratch.path()).unwrap();
        let known = desired::known_peers(&directory, &Layout::locations(&directory).unwrap()).unwrap();
        ownership::unknown_peers(member, &facts, &known)
            .into_iter()
            .map(|entry| entry.name)
            .collect::<Vec<_>>()
    };
    assert_eq!(unknown(&own), ["m2"]);
    // The settings that another cluster has left on a machine mean nothing.
    assert!(unknown(&stranger).is_empty());
    let removed = scratch.path().join(".removed/m2.1");
    std::fs::create_dir_all(&removed).unwrap();
    std::fs::write(removed.join("kelson.env"), format!("ETCD_INITIAL_CLUSTER={list}\n")).unwrap();
    assert!(unknown(&own).is_empty());
}

#[test]
fn a_log_line_shows_its_error_once() {
    for line in [r#"{"msg":"failed: denied","error":"denied"}"#, r#"{"msg":"failed","error":"denied"}"#] {
        assert_eq!(health::quote_log_line(line), "\"failed: denied\"");
    }
}

fn undone_change(wanted: &DesiredMember, facts: &Facts, scope: Scope) -> Option<String> {
    Comparison { wanted, facts, members: &[wanted], serving_views: &[], own_serial: None }
        .undone_change(scope)
}

#[test]
fn an_older_copy_is_refused_only_where_it_would_undo_a_change() {
    for (change, words, refused_scopes) in [
        ("revoke app", "the revocation of app", &[Scope::Everything, Scope::Certificates][..]),
        (
            "renew --tls-san=lb.example.com",
            "lb.example.com",
            &[Scope::Everything, Scope::Certificates, Scope::Address],
        ),
        ("member m2=10.0.0.2", "the member m2", &[Scope::Everything, Scope::Members, Scope::Address]),
        ("client other", "", &[]),
    ] {
        let current = new_directory(&["client app"]);
        let older = member_in(&current);
        testing::run(current.path(), change);
        let newer = member_in(&current);
        use Scope::{Address, Binary, Certificates, DataKey, Everything, Members, Nothing};
        for scope in [Everything, Nothing, Binary, Members, Address, DataKey, Certificates] {
            let finding = undone_change(&older, &running(&newer), scope);
            assert_eq!(finding.is_some(), refused_scopes.contains(&scope), "{change}: {scope:?}");
            assert!(finding.is_none_or(|finding| finding.contains(words)));
            // A machine that has missed the change refuses nothing.
            assert_eq!(undone_change(&newer, &running(&older), scope), None);
        }
    }
    let (own, with_other_key) = (member(), member());
    assert!(
        undone_change(&own, &running(&with_other_key), Scope::DataKey).unwrap().contains("newest data key")
    );
}

#[test]
fn an_addition_that_the_cluster_has_refused_outdates_no_copy() {
    const URL: &str = "https://10.0.0.4:2380";
    let wanted = member();
    let mut facts = running(&wanted);
    facts.trust_log = Log::parse(format!("member r at {URL} #1\n").as_bytes());
    for (listed_url, is_outdated) in [(URL, true), ("https://10.0.0.1:2380", false)] {
        let entry = Entry { suffrage: Suffrage::Learner, ..Entry::voter("", listed_url) };
        let view = View { members: vec![entry], ..View::default() };
        let comparison = Comparison {
            wanted: &wanted,
            facts: &facts,
            members: &[&wanted],
            serving_views: &[&view],
            own_serial: None,
        };
        assert_eq!(comparison.undone_change(Scope::Everything).is_some(), is_outdated);
    }
}

#[test]
fn a_revocation_that_misses_a_renewed_certificate_is_refused() {
    let current = new_directory(&["client app"]);
    let copy = copy_of(current.path());
    let before_renewal = running(&member_in(&current));
    testing::run(current.path(), "renew");
    let mut facts = running(&member_in(&current));
    // Only the record of serial numbers is to show the renewal, as after one by release 0.8.0.
    facts.trust_log = Log::default();
    testing::run(copy.path(), "revoke app");
    let revoking = member_in(&copy);
    assert!(undone_change(&revoking, &facts, Scope::Everything).unwrap().contains("NOT revoked"));
    assert_eq!(undone_change(&revoking, &before_renewal, Scope::Everything), None);
    // A command that does not name the list must not deploy it and then announce a lockout.
    let deploys_list = |facts: &Facts| {
        let mut facts = facts.clone();
        facts.flattened = revoking.flattened.clone();
        let member = target::of(&revoking, &facts, Scope::DataKey, &[], &Default::default()).unwrap();
        member.files.contains_key(revocation::FILE)
    };
    assert!(!deploys_list(&facts) && deploys_list(&before_renewal));
}

#[test]
fn the_log_of_an_earlier_cluster_is_emptied() {
    let (member, of_earlier_cluster) = (member(), member());
    let reused = Facts {
        trust_log: Log::parse(b"revoked a of b\n"),
        data: Data::None,
        ..running(&of_earlier_cluster)
    };
    assert!(!ownership::is_installed(&member, &reused));
    let delivery = differences(&member, &reused).delivery();
    assert!(delivery.files.contains(&("trust.log".to_owned(), Vec::new())));
}

#[test]
fn a_command_delivers_and_restarts_only_for_what_it_names() {
    let scratch = new_directory(&[]);
    let mut facts = running(&member_in(&scratch));
    facts.settings_file.extend(b"ETCD_WAL_DIR=/srv/wal\n");
    facts.settings.as_mut().unwrap().insert("ETCD_WAL_DIR".to_owned(), "/srv/wal".to_owned());
    facts.runs_other_binary = true;
    facts.digests.remove("peer-ca.crt");
    testing::run(scratch.path(), "renew");
    testing::run(scratch.path(), "member m2=10.0.0.2");
    let target = target::of(&member_in(&scratch), &facts, Scope::Members, &[], &Default::default()).unwrap();
    assert_eq!(target.wal_dir, "/srv/wal");
    let differences = Differences { scope: Scope::Members, ..differences(&target, &facts) };
    let delivery = differences.delivery();
    let paths: Vec<_> = delivery.files.iter().map(|(path, _)| path.as_str()).collect();
    assert_eq!(paths, ["kelson.env", "peer-ca.crt", "trust.log"]);
    assert!(!String::from_utf8_lossy(&delivery.files[2].1).contains("renewed"));
    assert_eq!(differences.restart_reasons(), []);
}

#[test]
fn a_shared_token_proves_nothing_once_the_directory_has_an_id() {
    let (mut own, other) = (member(), member());
    let mut facts = running(&other);
    own.flattened.insert("ETCD_INITIAL_CLUSTER_TOKEN".to_owned(), "k8s_etcd".to_owned());
    facts.flattened.insert("ETCD_INITIAL_CLUSTER_TOKEN".to_owned(), "k8s_etcd".to_owned());
    assert!(ownership::has_own_settings(&own, &facts));
    own.files.insert("cluster.id".to_owned(), b"1\n".into());
    assert!(!ownership::has_own_settings(&own, &facts));
    facts.digests.insert("cluster.id".to_owned(), sha256_hex(b"1\n"));
    assert!(ownership::has_own_settings(&own, &facts));
}

#[test]
fn a_taken_port_and_a_missing_file_are_found_before_a_start() {
    let mut member = member();
    let obstacle = |member: &DesiredMember, listener: &str| {
        let facts = Facts { listeners: Listener::parse(listener).into_iter().collect(), ..Facts::default() };
        start::obstacle(member, &facts, "DIR").unwrap_or_default()
    };
    for listener in ["10.0.0.1:2380", "0.0.0.0:2379", "*:2381", "[::ffff:10.0.0.1]:2379"] {
        assert!(obstacle(&member, listener).contains("another program listens"), "{listener}");
    }
    for listener in ["127.0.0.1:2379", "10.0.0.1:22", "[::]:2379", "127.0.0.53%lo:53"] {
        assert_eq!(obstacle(&member, listener), "", "{listener}");
    }
    member.files.remove("peer.crt");
    assert!(obstacle(&member, "").contains("/etc/kelson/peer.crt"));
}

/// Appends `text` to the file at `path` in the directory `root`.
fn append(root: &tempfile::TempDir, path: &str, text: &str) {
    let path = root.path().join(path);
    std::fs::write(&path, std::fs::read_to_string(&path).unwrap_or_default() + text).unwrap();
}

/// Gives `ours` the log lines of `theirs`, as a git merge that keeps all of its own other files does.
fn merge_logs(ours: &tempfile::TempDir, theirs: &tempfile::TempDir) {
    let [own_log, their_log] = [ours, theirs].map(|root| member_in(root).log());
    append(ours, "m1/trust.log", &their_log.without(&own_log).text());
}

fn lost_changes(root: &tempfile::TempDir) -> Vec<String> {
    let contradictions = member_in(root).contradictions;
    contradictions.into_iter().map(|contradiction| contradiction.lost_change).collect()
}

#[test]
fn a_change_that_a_merge_has_lost_is_found_and_regenerated() {
    for (our_change, their_change, lost_change) in [
        ("revoke one", "revoke other", "the revocation of other"),
        ("renew", "renew --tls-san=lb.example.com", "the server name lb.example.com"),
    ] {
        let ours = new_directory(&["client one", "client other"]);
        let theirs = copy_of(ours.path());
        testing::run(ours.path(), our_change);
        testing::run(theirs.path(), their_change);
        assert_eq!([lost_changes(&ours), lost_changes(&theirs)].concat(), [""; 0]);
        merge_logs(&ours, &theirs);
        assert_eq!(lost_changes(&ours), [lost_change]);
        let refusal = member_in(&ours).contradictions[0].refusal("m1", "DIR");
        assert!(refusal.contains("'kelson certs renew DIR'"), "{refusal}");
        testing::run(ours.path(), "renew");
        assert_eq!(lost_changes(&ours), [""; 0]);
    }
}

#[test]
fn only_the_lines_that_still_apply_to_a_member_can_be_contradicted() {
    let in_days = |days| (certificate::now() + time::Duration::days(days)).unix_timestamp();
    let renewal = |days| format!("renewed peer.crt until {}\n", in_days(days));
    for (log, count) in [
        ("revoked 0a of app\n".to_owned(), 1),
        ("revoked 0a of app\nrotation to ca: removal\n".to_owned(), 0),
        ("rotation to ca: removal\nrevoked 0a of app\n".to_owned(), 1),
        // A new member inherits the lines of another member.
        ("named lb\nmember m1 at https://10.0.0.1:2380 #1\n".to_owned(), 0),
        (renewal(400), 1),
        // The renewal was repeated after the workstation's clock was corrected.
        (renewal(400) + &renewal(365), 0),
    ] {
        let scratch = new_directory(&[]);
        append(&scratch, "m1/trust.log", &log);
        assert_eq!(lost_changes(&scratch).len(), count, "{log}");
    }
}

#[test]
fn every_scope_deploys_new_revocations_without_a_restart_and_drops_none() {
    let current = new_directory(&["client one", "client other"]);
    let (colleagues, before) = (copy_of(current.path()), running(&member_in(&current)));
    testing::run(current.path(), "revoke one");
    testing::run(colleagues.path(), "revoke other");
    let delivered_paths = |facts: &Facts| {
        let target =
            target::of(&member_in(&current), facts, Scope::Nothing, &[], &Default::default()).unwrap();
        let differences = Differences { scope: Scope::Nothing, ..differences(&target, facts) };
        assert_eq!(differences.restart_reasons(), []);
        Difference::list(&differences.outdated())
    };
    assert_eq!(delivered_paths(&before), "client-ca.crl, trust.log");
    let with_other_list = running(&member_in(&colleagues));
    assert_eq!(delivered_paths(&with_other_list), "");
    merge_logs(&current, &colleagues);
    assert_eq!(delivered_paths(&with_other_list), "");
}

#[test]
fn a_revocation_restarts_no_member() {
    let scratch = new_directory(&["client app"]);
    let facts = running(&member_in(&scratch));
    testing::run(scratch.path(), "revoke app");
    let member = member_in(&scratch);
    let differences = differences(&member, &facts);
    assert!(differences.outdated().contains(&Difference::File(revocation::FILE.to_owned())));
    assert_eq!(differences.restart_reasons(), []);
    assert!(!differences.delivery().marks_stale);
}

#[test]
fn a_member_accepts_a_revoked_client_until_it_reads_a_list_with_that_client() {
    let scratch = new_directory(&["client app"]);
    let older = member_in(&scratch);
    testing::run(scratch.path(), "revoke app");
    let newer = member_in(&scratch);
    let accepts = |wanted: &DesiredMember, facts: &Facts| {
        let revocations =
            Revocations { in_directory: wanted.log().revocations(), on_machines: newer.log().revocations() };
        revocations.accepted_client(wanted, facts).is_some()
    };
    assert!(accepts(&newer, &running(&older)) && accepts(&older, &running(&older)));
    let mut facts = running(&newer);
    assert!(!accepts(&newer, &facts) && !accepts(&older, &facts));
    facts.trust_log = Log::default();
    assert!(!accepts(&newer, &facts));
    facts.environment.as_mut().unwrap().remove("ETCD_CLIENT_CRL_FILE");
    assert!(accepts(&newer, &facts));
}

/// Returns a self-signed certificate that is valid for a year, beginning `days` from now.
fn foreign_certificate(days: i64) -> Vec<u8> {
    let mut params = rcgen::CertificateParams::default();
    params.not_before = certificate::now() + time::Duration::days(days);
    params.not_after = params.not_before + time::Duration::days(365);
    params
        .self_signed(&rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap())
        .unwrap()
        .pem()
        .into()
}

#[test]
fn a_certificate_is_judged_by_the_clock_of_its_machine() {
    let mut member = member();
    member.files.insert("server.crt".to_owned(), foreign_certificate(-100));
    let mut facts = running(&member);
    let obstacle = |member: &DesiredMember, facts: &Facts| {
        validity::obstacle_to_delivery(member, facts, "DIR").unwrap_or_default()
    };
    member.files.insert("server.crt".to_owned(), foreign_certificate(-1));
    assert_eq!(obstacle(&member, &facts), "");
    // The workstation's clock is still three days ahead.
    facts.time = Some(certificate::now() - time::Duration::days(3));
    let cause = obstacle(&member, &facts);
    assert!(cause.contains("server.crt is not valid before") && cause.contains("72 hours ahead"), "{cause}");
    // The clock was corrected after the renewal.
    facts.time = None;
    member.files.insert("server.crt".to_owned(), foreign_certificate(2));
    assert!(obstacle(&member, &facts).contains("clock of the workstation"));
    assert!(start::obstacle(&member, &facts, "DIR").unwrap().contains("not valid before"));
    // The repair replaces a certificate that is not valid yet.
    let broken = running(&member);
    member.files.insert("server.crt".to_owned(), foreign_certificate(-1));
    assert_eq!(obstacle(&member, &broken), "");
}

/// Returns the member of a new directory, with the further settings `text`.
fn member_with(text: &str) -> DesiredMember {
    let scratch = new_directory(&[]);
    append(&scratch, "m1/kelson.env", text);
    member_in(&scratch)
}

#[test]
fn the_advertised_name_is_verified_first_whichever_address_is_dialed() {
    let member = member_with("ETCD_ADVERTISE_CLIENT_URLS=https://db1.example.com:2379\n");
    assert_eq!(member.urls.http.as_str(), "https://10.0.0.1:2379");
    assert_eq!(member.server_hosts, ["db1.example.com", "10.0.0.1"]);
}

#[test]
fn a_member_with_the_default_peer_url_is_dialed_at_its_machine_and_gets_no_peer() {
    let member = member_with(
        "ETCD_LISTEN_PEER_URLS=https://localhost:2380\nETCD_INITIAL_ADVERTISE_PEER_URLS=https://localhost:2380\n\
         ETCD_INITIAL_CLUSTER=m1=https://localhost:2380\nETCD_LISTEN_CLIENT_URLS=https://0.0.0.0:2379\n",
    );
    assert_eq!(member.urls.http.as_str(), "https://10.0.0.1:2379");
    assert_eq!(member.tunnel_targets.http.as_str(), "https://127.0.0.1:2379");
    let refusal = |member: &DesiredMember, listed_url: &str, new_url: &str| {
        let result = preflight::check_dialable(member, &[listed_url.to_owned()], new_url, "DIR");
        result.err().map(|error| error.to_string()).unwrap_or_default()
    };
    let (local, outer) = ("https://localhost:2380", "https://10.0.0.2:2380");
    assert!(refusal(&member, local, outer).contains("--set ETCD_LISTEN_PEER_URLS=https://10.0.0.1:2380"));
    assert_eq!(refusal(&member, local, "https://127.0.0.2:2380"), "");
    let corrected = member_with("");
    assert!(refusal(&corrected, local, outer).contains("'kelson member update m1"));
    assert_eq!(refusal(&corrected, "https://10.0.0.1:2380", outer), "");
}

#[test]
fn a_missing_file_of_the_workstation_is_named() {
    let scratch = new_directory(&[]);
    let credentials = || {
        let directory = Directory::open(scratch.path())?;
        let layout = Layout::read(&directory, Layout::locations(&directory)?)?;
        Credentials::read(&directory, &layout, None)
    };
    assert_eq!(credentials().unwrap().lockout, None);
    std::fs::remove_file(scratch.path().join("root.key")).unwrap();
    assert!(credentials().unwrap().lockout.unwrap().contains("root.key does not exist"));
    append(&scratch, "cluster.env", "export ETCDCTL_CACERT=/none/company-ca.crt\n");
    assert!(credentials().err().unwrap().to_string().starts_with("/none/company-ca.crt does not exist"));
}
