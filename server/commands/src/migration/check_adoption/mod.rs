//! `kelson check-adoption`: reports what would stop the migration of an etcd member, while etcd serves. It
//! changes nothing.
//!
//! Unlike a shadow, it does not read the keys. It only compares the members' HashKV, and a member that lags
//! or cannot respond causes a note. Of a configuration file, it reports only the first setting that Kelson
//! refuses.

mod flags;
pub mod hashes;
mod members;
mod peer;

use std::ffi::OsString;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use clap::Args;
use kelson_migration::adoption;
use kelson_migration::adoption::{Source, V2_KEYS};
use kelson_migration::shadow_dir::ShadowDir;
use kelson_shared::base::clock::wall_time;
use kelson_shared::base::key_text::printable;
use kelson_shared::base::runtime::Runtime;
use kelson_shared::config::Config;
use kelson_shared::config::flags::releases::Release;
use kelson_shared::config::tls_policy::Policy;
use kelson_shared::tls::peers::PeerTransport;
use kelson_shared::tls::{expiry, setup};
use kelson_storage::disk::DiskSpace;
use kelson_storage::disk::os::RealDisk;
use kelson_storage::error::Fault;
use serde::{Deserialize, Serialize};

use self::members::MemberFindings;
pub use self::peer::Hash;
use crate::common::output::{CommandError, print};
use crate::common::values::{environment, text};

/// The checks of a start that only the member's own code can make. Each returns why the start would fail.
#[derive(Clone, Copy)]
pub struct StartChecks {
    pub token_keys: fn(&Config) -> Option<String>,
    pub data_directory: fn(&Config) -> Option<String>,
}

/// Report what would stop Kelson from taking the place of this etcd member: flags, certificates, data,
/// members, their hashes and free space.
///
/// It also lists the software that each member runs. Run it as etcd's user, with etcd's flags, ETCD_
/// variables or --config-file, while etcd serves. It changes nothing, and exits 1 if it finds a problem. With
/// --shadow-dir, it checks that copy too.
#[derive(Args)]
#[command(override_usage = "kelson check-adoption [etcd's flags]")]
pub struct CheckAdoption {
    #[arg(allow_hyphen_values = true)]
    flags: Vec<OsString>,
}

/// Free space that an adoption needs besides the size of etcd's database, in bytes: two WAL segments and a
/// margin.
const SPARE_BYTES: u64 = 256 * MIB;
const MIB: u64 = 1024 * 1024;

/// The way past [`V2_KEYS`]. etcd keeps its v2 store in memory, and saves it only in a Raft snapshot.
const V2_KEYS_DELETED: &str = "Then delete them. etcd's files show the deletion only after its next snapshot, so restart each member once \
                               with --snapshot-count=1; see docs/migration.md#keys-in-the-v2-store";

/// Number of attempts to read etcd's files. Each of etcd's writes can spoil one.
const READ_ATTEMPTS: usize = 5;

/// Something that a check has found.
#[derive(Deserialize, Serialize)]
pub struct Finding {
    /// The name of the check, such as `flags`.
    pub topic: String,
    pub severity: Severity,
    pub text: String,
}

#[derive(Clone, Copy, PartialEq, Eq, Deserialize, Serialize)]
pub enum Severity {
    /// The migration would fail.
    Problem,
    /// A certificate has expired. The member still starts, and the certificate may be an unused one in a CA
    /// bundle.
    Expiry,
    /// The migration would succeed, but clients may be affected.
    Warning,
}

/// The problems of each topic that was checked. `None` stands for a topic that an earlier problem hides.
type Findings = Vec<(&'static str, Option<Vec<String>>)>;

const CERTIFICATES: &str = "certificates";
const AUTH: &str = "auth";

/// The result of all checks.
#[derive(Default)]
struct Report {
    findings: Findings,
    /// Those problems of the topic [`CERTIFICATES`] that are expiries.
    expiries: Vec<String>,
    auth_warning: Option<String>,
    /// A line about each member.
    notes: Vec<String>,
}

pub fn run(arguments: &CheckAdoption, start: StartChecks) -> Result<(), CommandError> {
    let compares_hashes = true;
    let flags: Vec<_> = arguments.flags.iter().cloned().map(text).collect();
    let Report { findings, auth_warning, notes, .. } = check(&flags, &environment(), compares_hashes, start);

    for note in notes {
        print(&format!("{}\n", printable(&note)))?;
    }
    if let Some(warning) = auth_warning {
        print(&format!("warning: {AUTH}: {}\n", printable(&warning)))?;
    }
    print(&render(&findings))?;
    if findings.iter().all(|(_, problems)| problems.as_ref().is_some_and(Vec::is_empty)) {
        Ok(())
    } else {
        Err(CommandError::Reported)
    }
}

/// Returns the findings for the member with these flags and variables. The hashes are left to the caller,
/// because each member's check would make all members scan their data.
pub fn findings_without_hashes(
    arguments: &[String],
    environment: &[(String, String)],
    start: StartChecks,
) -> Vec<Finding> {
    let compares_hashes = false;
    let report = check(arguments, environment, compares_hashes, start);
    let finding = |topic: &str, severity, text| Finding { topic: topic.to_owned(), severity, text };
    let mut findings = Vec::new();
    for (topic, problems) in report.findings {
        for text in problems.into_iter().flatten() {
            let is_expiry = report.expiries.contains(&text);
            findings.push(finding(topic, if is_expiry { Severity::Expiry } else { Severity::Problem }, text));
        }
    }
    findings.extend(report.auth_warning.map(|text| finding(AUTH, Severity::Warning, text)));
    findings
}

/// Returns a line for each problem and each unchecked topic, and then one for all topics that have passed.
fn render(findings: &Findings) -> String {
    let mut lines = Vec::new();
    let mut passed = Vec::new();
    for (topic, problems) in findings {
        match problems.as_deref() {
            None => lines.push(format!("{topic}: not checked\n")),
            Some([]) => passed.push(*topic),
            Some(problems) => {
                lines.extend(problems.iter().map(|problem| format!("{topic}: {}\n", printable(problem))))
            }
        }
    }
    lines.extend((!passed.is_empty()).then(|| format!("{}: ok\n", passed.join(", "))));
    lines.concat()
}

fn check(
    arguments: &[String],
    environment: &[(String, String)],
    compares_hashes: bool,
    start: StartChecks,
) -> Report {
    let (config, problems) = flags::check(arguments, environment);
    let mut findings = vec![("flags", Some(problems))];
    let Some(config) = config else {
        findings.push(("certificates, data, members, hashes, free space", None));
        return Report { findings, ..Report::default() };
    };
    // Self-signed certificates are generated here, and not in etcd's directory.
    let scratch = tempfile::tempdir();
    let mut expiries = Vec::new();
    let (transport, problems) = match &scratch {
        Ok(scratch) => certificates(&config, scratch.path(), start, &mut expiries),
        Err(error) => (None, vec![format!("cannot create a temporary directory: {error}")]),
    };
    findings.push((CERTIFICATES, Some([problems, expiries.clone()].concat())));
    let (source, problems) = data(&config, start);
    findings.push(("data", Some(problems)));
    let source = source.as_ref();
    let survey = source.zip(transport).map(|(source, transport)| survey(source, &transport, compares_hashes));
    findings.push(("members", survey.as_ref().map(|survey| survey.problems.clone())));
    findings.push(("hashes", survey.as_ref().map(|survey| survey.difference.clone().into_iter().collect())));
    findings.push(("free space", source.map(|source| space(&config, source))));
    if let Some(path) = &config.shadow_dir {
        findings.push(("shadow", source.map(|source| shadow_problem(path, source).into_iter().collect())));
    }
    let survey = survey.unwrap_or_default();
    Report {
        findings,
        expiries,
        auth_warning: source.and_then(|source| auth_warning(source, survey.oldest_release)),
        notes: survey.notes,
    }
}

/// Warns if the clients of `source` may rely on requests that an older etcd allows and Kelson denies.
/// `release` is the oldest among the members that have responded.
fn auth_warning(source: &Source, release: Option<Release>) -> Option<String> {
    let header = source.database.header();
    let version = match (release, header.cluster_version) {
        (Some(release), _) if !release.has_strict_auth() => release.to_string(),
        (None, Some((major, minor))) if (major, minor) < (3, 7) => format!("{major}.{minor}"),
        _ => return None,
    };
    header.auth.is_enabled().then(|| {
        format!(
            "This cluster has auth enabled, and runs etcd {version}. Before 3.4.42, 3.5.28 and 3.6.9, etcd allowed a member list \
             without a login, lease renewals with an expired token, and compaction by any user. Kelson denies these. Patroni before \
             4.1.1 then demotes its primary, and a compaction job needs the root role. Upgrade Patroni to 4.1.1 or later, upgrade \
             etcd to its latest patch release, and check your clients before you migrate; see \
             docs/migration.md#auth-rules-of-older-etcd-releases."
        )
    })
}

/// Loads every key and certificate as at startup. Returns the transport to the peers, and the problems.
/// The expired certificates are added to `expiries` instead.
fn certificates(
    config: &Config,
    scratch: &Path,
    start: StartChecks,
    expiries: &mut Vec<String>,
) -> (Option<Arc<PeerTransport>>, Vec<String>) {
    let mut config = config.clone();
    config.data_dir = scratch.to_owned();
    config.auth.audit_log = None;
    let mut problems: Vec<_> = (start.token_keys)(&config).into_iter().collect();
    let Ok((policy, _)) = Policy::new(&config.security.policy).map_err(|cause| problems.push(cause)) else {
        return (None, problems);
    };
    let clients = setup::client_acceptor(&config, &policy).map_err(|cause| problems.push(cause));
    let peers = setup::peers(&config, &policy, Arc::default()).map_err(|cause| problems.push(cause));
    let peers = peers.ok().map(Arc::new);
    if let Some(peers) = &peers {
        let now = wall_time().as_secs().cast_signed();
        let all = expiry::check(&config.security, clients.ok().flatten(), peers.clone());
        let expired = all.into_iter().filter(|expiry| expiry.not_after < now);
        expiries.extend(expired.map(|expiry| format!("--{}: {} has expired", expiry.flag, expiry.subject)));
    }
    (peers, problems)
}

/// Reads etcd's files. Returns them if they are readable, and the problems.
fn data(config: &Config, start: StartChecks) -> (Option<Source>, Vec<String>) {
    if let Some(refusal) = (start.data_directory)(config) {
        return (None, vec![refusal]);
    }
    let (database, wal) = adoption::etcd_paths(config);
    let mut source = Source::inspect(&database, &wal);
    for _ in 1..READ_ATTEMPTS {
        if source.is_err() && database.exists() {
            #[expect(
                clippy::disallowed_methods,
                reason = "a command that runs outside a member, without a runtime"
            )]
            std::thread::sleep(Duration::from_millis(200));
            source = Source::inspect(&database, &wal);
        }
    }
    let source = match source {
        Ok(source) => source,
        Err(fault) => return (None, vec![fault.to_string()]),
    };
    let mut problems: Vec<_> =
        adoption::check_paths(config).err().map(|fault| fault.to_string()).into_iter().collect();
    for directory in [&config.data_dir].into_iter().chain(&config.wal_dir) {
        if let Err(error) = rustix::fs::access(directory, rustix::fs::Access::WRITE_OK) {
            problems.push(Fault::io("write to", directory, error.into()).to_string());
        }
    }
    problems.extend(source.has_v2_keys.then(|| format!("{V2_KEYS}. {V2_KEYS_DELETED}")));
    (Some(source), problems)
}

fn survey(source: &Source, transport: &PeerTransport, compares_hashes: bool) -> MemberFindings {
    match Runtime::new() {
        Ok(runtime) => runtime.block_on(members::survey(source, transport, compares_hashes)),
        Err(cause) => MemberFindings { problems: vec![cause], ..MemberFindings::default() },
    }
}

/// Returns a problem for each directory that lacks the free space for an adoption.
fn space(config: &Config, source: &Source) -> Vec<String> {
    let device = |path: &Path| path.metadata().ok().map(|file| file.dev());
    // A shadow's copy on the same file system is renamed into place, so it needs no further space.
    let is_renamed =
        |path: &Path| device(path) == device(&config.data_dir) && shadow_problem(path, source).is_none();
    let copy_bytes = match config.shadow_dir.as_deref().is_some_and(is_renamed) {
        true => 0,
        false => source.database.bytes(),
    };
    let wal = config.wal_dir.iter().map(|wal| (wal, SPARE_BYTES));
    let disk = RealDisk::new();
    let problem = |(path, needed): (&std::path::PathBuf, u64)| match DiskSpace::measure(&disk, path) {
        Ok(space) => space.filter(|space| space.free_bytes < needed).map(|space| {
            format!(
                "{} has {} MiB free, and needs {} MiB",
                path.display(),
                space.free_bytes / MIB,
                needed.div_ceil(MIB)
            )
        }),
        Err(error) => Some(Fault::io("measure", path, error).to_string()),
    };
    wal.chain([(&config.data_dir, copy_bytes + SPARE_BYTES)]).filter_map(problem).collect()
}

/// Returns why an adoption would ignore the shadow's copy in `path`, or `None` if it would use that copy.
fn shadow_problem(path: &Path, source: &Source) -> Option<String> {
    let directory = ShadowDir::new(path);
    let state = match directory.read() {
        Ok(Some(state)) => state,
        Ok(None) => return Some(format!("{}: it holds no copy", path.display())),
        Err(fault) => return Some(fault.to_string()),
    };
    if let Err(fault) = directory.seal() {
        return Some(fault.to_string());
    }
    let objection = state.objection((source.summary().cluster_id, source.summary().member_id))?;
    Some(format!("{}: {objection}", path.display()))
}
