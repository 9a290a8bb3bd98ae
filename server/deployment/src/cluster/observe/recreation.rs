//! What a machine gets when `replace`, `recover` or `restore` re-creates its member. No I/O.
//!
//! A re-created member gets everything from the cluster directory, as a member on an empty machine does. The
//! machine's own files may be old: it can have missed a revocation or a renewal while it was down. The
//! exceptions are [`kept_files`] and [`Held`].
//!
//! The machine keeps its own settings for as long as it has its old data, because only those settings say
//! where that data is, and because `recover` may choose that member as its survivor.
//!
//! The member that `recover` forces is not re-created. It keeps its own settings, unless it could not start
//! with them, and gets only the revocations that it has missed.

use std::collections::BTreeSet;
use std::path::Path;

use super::target::is_flag_of_unit;
use super::validity::installed_certificate;
use crate::cluster::desired::DesiredMember;
use crate::cluster::remote::facts::{CERTIFICATE_BYTES_MAX, Facts};
use crate::setup::certificate::Certificate;

use crate::setup::environment::set_in;
use crate::setup::revocation;
use crate::setup::settings::delivered_path;

/// Whether a run re-creates the member of a machine that has that member's settings.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Recreation {
    No,
    /// The member is re-created unless it is healthy, or becomes the survivor of `recover`.
    Possible,
    /// The member is re-created once its data is set aside.
    Certain,
    /// The machine should have the cluster directory's files from now on.
    Begun,
}

/// The values of the cluster directory that a machine does not get, as decided by the record of deployments.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Held {
    pub variables: BTreeSet<String>,
    /// Paths below `/etc/kelson`.
    pub files: BTreeSet<String>,
    /// Why the machine must not get the whole cluster directory, even without these.
    pub refusal: Option<String>,
    /// Why the machine must not get the directory's peer certificate.
    pub revocation: Option<String>,
}

/// Returns the re-created member `wanted`, on a machine that keeps its own `kept_files`. The machine also
/// keeps what is `held`, unless its member could not start with that.
pub(super) fn member(
    wanted: &DesiredMember,
    facts: &Facts,
    kept_files: &BTreeSet<String>,
    held: &Held,
) -> anyhow::Result<DesiredMember> {
    member_keeping(wanted, facts, kept_files, held)
        .or_else(|_| member_keeping(wanted, facts, kept_files, &Held::default()))
}

fn member_keeping(
    wanted: &DesiredMember,
    facts: &Facts,
    kept_files: &BTreeSet<String>,
    held: &Held,
) -> anyhow::Result<DesiredMember> {
    let mut files = wanted.files.clone();
    files.retain(|path, _| !kept_files.contains(path) && !held.files.contains(path));
    for name in &held.variables {
        set_in(&mut files, name, facts.variable(name).map(String::as_str))?;
    }
    for (name, value) in &wanted.variables {
        // A member rejects a setting that is both a flag and a variable. So a variable that the unit passes
        // as a flag is left out where that loses nothing, instead of making a recovery fail.
        let is_dispensable = name.starts_with("ETCD_INITIAL_CLUSTER") || facts.setting(name) == Some(value);
        if is_dispensable && is_flag_of_unit(facts, name) {
            set_in(&mut files, name, None)?;
        }
    }
    wanted.with_files(&files, &facts.unit)
}

/// Returns the paths below `/etc/kelson` of the TLS files that a machine keeps when its member is re-created.
///
/// If Kelson does not issue a cluster's certificates, another tool may renew them on the machines. No log
/// shows that, and the cluster directory's copies are then as old as the last `pull`.
pub(super) fn kept_files(wanted: &DesiredMember, facts: &Facts) -> BTreeSet<String> {
    let name_of = |path: &String| delivered_path(Path::new(path));
    let mut kept_files = BTreeSet::new();
    let mut has_new_certificate = false;
    for (path, key) in &wanted.key_pairs {
        let own = wanted.file_at(path).and_then(Certificate::first_in);
        let Some((own, installed)) = own.zip(installed_certificate(facts, path)) else {
            continue;
        };
        if !own.is_from_kelsons_ca()
            && installed.start() > own.start()
            && facts.needed_files.contains_key(key)
        {
            kept_files.extend([path, key].into_iter().filter_map(name_of));
        } else {
            has_new_certificate |= own != installed;
        }
    }
    let bundles = wanted.trust_files.iter().filter_map(|path| wanted.file_at(path));
    let is_managed_by_kelson = bundles.flat_map(Certificate::all_in).any(|ca| ca.is_kelsons_ca())
        || !wanted.log().revocations().is_empty();
    if is_managed_by_kelson {
        return kept_files;
    }
    // The versions on the other machines prove nothing, because any machine can have missed an update. So a
    // machine keeps its own file unless the dates show that the cluster directory's is newer.
    for path in &wanted.trust_files {
        let (Some(own), Some(installed)) = (wanted.file_at(path), facts.needed_files.get(path)) else {
            continue;
        };
        let is_replaced = match revocation::issue_time(own) {
            Some(issued_at) => facts.lists_issued_at.get(path).is_none_or(|time| *time < issued_at),
            // A new certificate in the cluster directory may need the directory's bundles.
            None if Certificate::first_in(own).is_some() => {
                has_new_certificate || is_newer_bundle(own, installed)
            }
            None => false,
        };
        if !is_replaced {
            kept_files.extend(name_of(path));
        }
    }
    kept_files
}

/// Whether `bundle` is from a later stage of a change of CAs than `installed`. Such a change first adds a CA
/// that starts later, and then removes the CA that starts earlier.
fn is_newer_bundle(bundle: &[u8], installed: &[u8]) -> bool {
    let stage = |contents: &[u8]| {
        let starts: Vec<_> = Certificate::all_in(contents).iter().map(Certificate::start).collect();
        (starts.iter().max().copied(), starts.iter().min().copied())
    };
    installed.len() < CERTIFICATE_BYTES_MAX && stage(bundle) > stage(installed)
}
