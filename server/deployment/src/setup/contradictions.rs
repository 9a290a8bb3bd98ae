//! Finds the files of a cluster directory that contradict its `trust.log`.
//!
//! When git merges two branches, it keeps the log lines of both, but only one version of a revocation list or
//! of a certificate. The directory then looks current although it has lost a change, so the check for
//! outdated copies cannot notice the loss.

use std::collections::BTreeMap;

use time::Duration;

use super::authority::{Authority, CLIENT_CA, PEER_CA};
use super::certificate::Certificate;
use super::directory::Directory;
use super::names::Address;
use super::revocation::{self, Revoked};
use super::rotation::{Rotation, Stage};
use super::settings;
use super::trust_log::{Change, Log};

/// How much earlier than logged a certificate may expire. A new member inherits another member's log, and a
/// workstation's clock can be a day ahead without being noticed.
const EXPIRY_TOLERANCE: Duration = Duration::days(2);

/// A file of one member that lacks a logged change.
#[derive(Clone, Debug)]
pub(crate) struct Contradiction {
    /// The file's name in the member's subdirectory.
    pub file: &'static str,
    /// What the file lacks, such as `the revocation of app`.
    pub lost_change: String,
    pub repair: Repair,
}

/// The command that can regenerate a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Repair {
    Renew,
    /// The `certs` commands refuse to run during a rotation of the CAs, but `pull` signs the list too.
    Pull,
    /// The directory has no usable key of the CA.
    None,
}

impl Contradiction {
    /// Returns the refusal to deploy this file of the member `name`. `directory` is the cluster directory as
    /// a word of a command line.
    pub(crate) fn refusal(&self, name: &str, directory: &str) -> String {
        format!("{}, and then run this command again", self.describe(name, directory))
    }

    /// Returns the cause and the first step of the remedy, without a full stop.
    pub(crate) fn describe(&self, name: &str, directory: &str) -> String {
        let remedy = match self.repair {
            Repair::Renew => format!("Regenerate the file with 'kelson certs renew {directory}'"),
            Repair::Pull => format!("Regenerate the file with 'kelson cluster pull {directory}'"),
            Repair::None => format!(
                "This copy of the cluster directory cannot sign a new file. Fetch the hosts' file with \
                 'kelson cluster pull {directory}', or run 'kelson certs renew' in a copy that has the keys \
                 of the CAs"
            ),
        };
        format!(
            "{name}/{} does not have {}, although trust.log records that change. A git merge can cause this, \
             because it keeps only one version of the file. {remedy}",
            self.file, self.lost_change
        )
    }
}

/// Returns the contradictions among the files of the member `name`.
pub(crate) fn of_member(directory: &Directory, name: &str) -> anyhow::Result<Vec<Contradiction>> {
    let mut contradictions = Vec::from_iter(in_revocation_list(directory, name)?);
    let log = Log::read(directory, name)?;
    for (file, ca) in [("peer.crt", PEER_CA), ("server.crt", CLIENT_CA)] {
        let chain = Certificate::read_any(directory, &format!("{name}/{file}"))?;
        // The operator may have replaced the certificate by one from another CA, which is not logged.
        let Some(certificate) = chain.first().filter(|leaf| leaf.is_from_kelsons_ca()) else {
            continue;
        };
        let last_expiry = log.changes().rev().find_map(|change| match change {
            Change::Renewed { file: logged, expiry } if logged == file => Some(expiry),
            _ => None,
        });
        let lost_name = logged_names(&log, name)
            .into_iter()
            .find(|host| file == "server.crt" && !certificate.is_valid_for(&host.to_string()));
        let lost_change = match lost_name {
            Some(host) => format!("the server name {host}"),
            None if last_expiry.is_some_and(|expiry| expires_before(certificate, expiry)) => {
                "its last renewal".to_owned()
            }
            None => continue,
        };
        let can_renew = Authority::read(directory, ca)
            .is_ok_and(|authority| authority.has_issued(certificate))
            && Rotation::unfinished(directory)?.is_none();
        contradictions.push(Contradiction {
            file,
            lost_change,
            repair: if can_renew { Repair::Renew } else { Repair::None },
        });
    }
    Ok(contradictions)
}

/// Whether `certificate` expires clearly before the Unix time `logged_expiry`.
pub(crate) fn expires_before(certificate: &Certificate, logged_expiry: i64) -> bool {
    (certificate.expiry() + EXPIRY_TOLERANCE).unix_timestamp() < logged_expiry
}

fn in_revocation_list(directory: &Directory, name: &str) -> anyhow::Result<Option<Contradiction>> {
    let revocations = logged_revocations(directory)?;
    let (variable, path) = revocation::SETTING;
    if revocations.is_empty()
        || settings::of_member(directory, name)?.get(variable).is_none_or(|own| own != path)
    {
        return Ok(None);
    }
    let contents = directory.read_if_present(&format!("{name}/{}", revocation::FILE))?;
    let list = contents.and_then(|der| Revoked::parse(&der)).unwrap_or_default();
    let Some((_, client)) = revocations.iter().find(|(serial, _)| !list.has_serial(serial)) else {
        return Ok(None);
    };
    let repair = match revocation::signer(directory) {
        Some(_) if Rotation::unfinished(directory)?.is_some() => Repair::Pull,
        Some(_) => Repair::Renew,
        None => Repair::None,
    };
    Ok(Some(Contradiction {
        file: revocation::FILE,
        lost_change: format!("the revocation of {client}"),
        repair,
    }))
}

/// Returns the serial numbers that the logs require on the revocation list, each with its client's name.
///
/// The last step of a rotation empties the list, so a revocation before that step does not count. `pull` may
/// append such a revocation to one member's log after that step, so the order in any member's log suffices.
pub(super) fn logged_revocations(directory: &Directory) -> anyhow::Result<BTreeMap<Vec<u8>, String>> {
    let (mut revocations, mut of_former_cas) = (BTreeMap::new(), BTreeMap::new());
    for member in directory.members()? {
        let mut since_rotation = BTreeMap::new();
        for change in Log::read(directory, &member)?.changes() {
            match change {
                Change::Revoked { serial, client } => {
                    let serial = data_encoding::HEXLOWER_PERMISSIVE.decode(serial.as_bytes());
                    since_rotation.extend(serial.ok().map(|serial| (serial, client.to_owned())));
                }
                Change::Rotation { stage, .. } if Stage::named(stage) == Some(Stage::Removal) => {
                    of_former_cas.append(&mut since_rotation);
                }
                _ => {}
            }
        }
        revocations.append(&mut since_rotation);
    }
    revocations.retain(|serial, _| !of_former_cas.contains_key(serial));
    Ok(revocations)
}

/// Returns the names that `log` records for the server certificate of the member `name`. Lines from before
/// the member's addition do not count, because they were copied from another member's log.
pub(super) fn logged_names(log: &Log, name: &str) -> Vec<Address> {
    let is_origin = |change: &Change<'_>| {
        matches!(*change, Change::Member { name: added, .. } if added == name) || *change == Change::Derived
    };
    let own_changes = log.changes().rev().take_while(|change| !is_origin(change));
    own_changes
        .filter_map(|change| match change {
            Change::Named { name } => Address::parse(name).ok(),
            _ => None,
        })
        .collect()
}
