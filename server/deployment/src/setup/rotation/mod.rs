//! [`Rotation`]: the replacement of both CAs and of every key that they have certified, as changes to a
//! cluster's directory.
//!
//! Members and clients work with the files of two neighboring stages side by side. So the directory moves to
//! the next stage only once all members use the present one, which `kelson cluster rotate-ca` finds out.
//!
//! `.rotations/N/` has the stage, the new CAs in `new/`, and the replaced keys in `former/`. `peer-ca.key`
//! and `client-ca.key` are always the keys that a further member's certificates need at that stage, so a lost
//! machine can be replaced meanwhile.
//!
//! A rotation needs no key of the old CAs, so it also repairs a directory that `pull` has written.

#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Context, anyhow, bail};
use kelson_shared::base::escape::hex;
use kelson_shared::base::key_text::bounded;

use super::authority::{Authority, BACKDATING, CLIENT_CA, PEER_CA, random};
use super::certificate::{Certificate, now};
use super::clients::{self, Issued};
use super::directory::Directory;
use super::revocation::Revoked;
use super::trust_log::{self, Change, Log};
use super::{names, renewal};

/// How far the directory is. The members may still lack the files of that stage.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Stage {
    /// Each bundle has the old CA and the new one. The servers' certificates are renewed, so that they
    /// outlast the pause for the applications.
    Bundles,
    /// Peers and clients have keys and certificates from the new CAs.
    Identities,
    /// The members use their new peer certificates, and the user takes the clients' files to the
    /// applications.
    Applications,
    /// The servers have keys and certificates from the new client CA.
    Servers,
    /// No bundle has an old CA. The clients' revocation list is empty, and every member restarts.
    Removal,
    Done,
}

/// The stages in their order, with their words in the file `stage`.
const STAGES: [(Stage, &str); 6] = [
    (Stage::Bundles, "bundles"),
    (Stage::Identities, "identities"),
    (Stage::Applications, "applications"),
    (Stage::Servers, "servers"),
    (Stage::Removal, "removal"),
    (Stage::Done, "done"),
];

impl Stage {
    /// Returns the stage that a file or a log calls `word`.
    pub(crate) fn named(word: &str) -> Option<Self> {
        STAGES.iter().find(|(_, known)| *known == word).map(|(stage, _)| *stage)
    }

    /// Returns what happens in this stage, as a sentence.
    pub(crate) fn describe(self) -> &'static str {
        match self {
            Self::Bundles => "Step 1 of 4: the members get two new CAs beside the old ones.",
            Self::Identities => "Step 2 of 4: every peer and every client gets a new key and certificate.",
            Self::Applications => "After step 2 of 4: the applications need their new files.",
            Self::Servers => "Step 3 of 4: the servers get new keys and certificates.",
            Self::Removal => "Step 4 of 4: the members drop the old CAs, and restart one at a time.",
            Self::Done => "The CAs are replaced.",
        }
    }
}

/// One replacement of the CAs.
pub(crate) struct Rotation {
    /// The `N` of `.rotations/N`, which counts from 1.
    number: u64,
    pub stage: Stage,
}

impl Rotation {
    /// Returns the rotation that has begun and not ended, if there is one.
    pub(crate) fn unfinished(directory: &Directory) -> anyhow::Result<Option<Self>> {
        let number = count(directory)?;
        if number == 0 {
            return Ok(None);
        }
        let word = directory.read_text(&stage_path(number))?;
        let display_path = directory.show(&stage_path(number));
        match Stage::named(word.trim()) {
            Some(Stage::Done) => Ok(None),
            Some(stage) => Ok(Some(Self { number, stage })),
            None => Err(anyhow!("{display_path} names no stage of a rotation; restore it from a copy")),
        }
    }

    /// Refuses to change certificates while a rotation is unfinished.
    pub(super) fn check_none(directory: &Directory) -> anyhow::Result<()> {
        match Self::unfinished(directory)? {
            Some(Self { stage, .. }) => Err(anyhow!(
                "the CAs are being replaced. {} Finish that first, with 'kelson cluster rotate-ca'",
                stage.describe()
            )),
            None => Ok(()),
        }
    }

    /// Whether a CA has expired, so that the members refuse all new connections of clients or of peers.
    pub(crate) fn has_expired_ca(directory: &Directory) -> anyhow::Result<bool> {
        for stem in [PEER_CA, CLIENT_CA] {
            if own_cas(directory, stem, &[])?.iter().all(Certificate::has_expired) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Whether a member's server certificate has expired, so that no client can connect to that member.
    pub(crate) fn has_expired_server(directory: &Directory) -> anyhow::Result<bool> {
        for member in directory.members()? {
            let chain = Certificate::read_any(directory, &format!("{member}/server.crt"))?;
            if chain.first().is_some_and(Certificate::has_expired) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Whether the directory can renew the servers' certificates.
    pub(crate) fn has_client_ca_key(directory: &Directory) -> bool {
        Authority::has_key(directory, CLIENT_CA)
    }

    /// Refuses a copy of the directory that lacks the files of a rotation which the members are in. Another
    /// copy can finish that rotation, and the applications may have its keys already.
    pub(crate) fn check_nothing_is_lost(directory: &Directory) -> anyhow::Result<()> {
        for member in directory.members()? {
            if last_logged(&Log::read(directory, &member)?).is_some_and(|(_, stage)| stage < Stage::Removal) {
                bail!(
                    "{} shows an unfinished rotation, but its files are missing from .rotations. Use a copy \
                     of the cluster directory that has them. If no such copy exists, add --force, which \
                     begins another rotation",
                    directory.show(&format!("{member}/{}", trust_log::FILE))
                );
            }
        }
        Ok(())
    }

    /// Plans a new rotation, up to `stage`.
    pub(crate) fn begin(directory: &mut Directory, stage: Stage) -> anyhow::Result<Self> {
        if stage < Stage::Servers && Self::has_client_ca_key(directory) {
            renew_servers(directory)?;
        }
        let rotation = Self { number: count(directory)? + 1, stage };
        rotation.plan(directory)?;
        Ok(rotation)
    }

    /// Plans a new key for `root` from the new CA, for a workstation that has no usable certificate. The
    /// members accept it once they have the new bundles.
    pub(crate) fn issue_root(&self, directory: &mut Directory) -> anyhow::Result<()> {
        directory.relocate_pair("root", &self.former())?;
        self.new_ca(directory, CLIENT_CA)?.issue_client(directory, "root")
    }

    /// Plans to catch up with the machines, whose log is `installed`, if another copy of the directory has
    /// gone on with this directory's unfinished rotation or has replaced it.
    pub(super) fn follow(directory: &mut Directory, installed: &Log) -> anyhow::Result<()> {
        let (Some(mut rotation), Some((logged_ca, logged_stage))) =
            (Self::unfinished(directory)?, last_logged(installed))
        else {
            return Ok(());
        };
        let own_ca =
            Certificate::read_all(directory, &format!("{}.crt", rotation.new_stem(CLIENT_CA)))?.remove(0);
        if own_ca.common_name() == logged_ca {
            rotation.stage = rotation.stage.max(logged_stage);
        } else if !Certificate::read_any(directory, "client-ca.crt")?.first().is_some_and(|ca| *ca == own_ca)
        {
            rotation.stage = Stage::Done;
        }
        rotation.plan(directory)
    }

    /// Plans the next stage.
    pub(crate) fn advance(&mut self, directory: &mut Directory) -> anyhow::Result<()> {
        let next_index = (self.stage as usize + 1).min(Stage::Done as usize);
        let (next_stage, _) = STAGES[next_index];
        self.stage = next_stage;
        self.plan(directory)
    }

    /// Plans whatever the directory lacks of the present stage and of those before it.
    ///
    /// The stage is written first, and each key before its certificate. So this completes a change that was
    /// cut off between any two files. It also gives new files to a client whose old certificate has been
    /// copied back into the directory.
    pub(crate) fn plan(&self, directory: &mut Directory) -> anyhow::Result<()> {
        let (_, stage_word) = STAGES[self.stage as usize];
        directory.put(&stage_path(self.number), format!("{stage_word}\n"));
        if self.stage == Stage::Done {
            return Ok(());
        }
        for (stage, word) in STAGES.into_iter().filter(|(stage, _)| *stage <= self.stage) {
            match stage {
                Stage::Bundles => {
                    self.add_ca(directory, PEER_CA)?;
                    self.add_ca(directory, CLIENT_CA)?;
                }
                Stage::Identities => {
                    self.rekey_members(directory, PEER_CA, "peer")?;
                    // The last stage empties the revocation list, after which a revoked certificate would
                    // look like any other.
                    if self.stage < Stage::Removal {
                        self.rekey_clients(directory)?;
                    }
                }
                Stage::Servers => self.rekey_members(directory, CLIENT_CA, "server")?,
                Stage::Removal => self.remove_former_cas(directory)?,
                // The members get nothing new.
                Stage::Applications | Stage::Done => continue,
            }
            let new_ca = self.new_ca(directory, CLIENT_CA)?.certificate.common_name();
            trust_log::record(directory, Change::Rotation { ca: &new_ca, stage: word })?;
        }
        Ok(())
    }

    /// Returns the subdirectory with the replaced keys.
    pub(crate) fn former(&self) -> String {
        format!(".rotations/{}/former", self.number)
    }

    /// Returns the stems of the files of the clients that have a certificate from the new CA.
    pub(crate) fn new_clients(&self, directory: &Directory) -> anyhow::Result<Vec<String>> {
        let clients = clients::of(directory, &self.new_ca(directory, CLIENT_CA)?.certificate)?;
        Ok(clients.into_iter().map(|client| client.stem).collect())
    }

    /// Returns the common names of those clients, and of the others that have a valid certificate. Their
    /// files may have been moved to their hosts, or be in another copy of the directory.
    pub(crate) fn client_names(&self, directory: &Directory) -> anyhow::Result<BTreeSet<String>> {
        let clients = clients::of(directory, &self.new_ca(directory, CLIENT_CA)?.certificate)?;
        let (record, revocation_list) =
            (Issued::of_file(directory)?.unwrap_or_default(), Revoked::read(directory)?);
        let recorded = record.valid_names(|serial| revocation_list.has_serial(serial));
        let present = clients.iter().map(|client| bounded(client.certificate.common_name()));
        Ok(present.chain(recorded.map(bounded)).collect())
    }

    /// Returns the time since the rotation began.
    pub(crate) fn age(&self, directory: &Directory) -> anyhow::Result<Duration> {
        let beginning = self.new_ca(directory, CLIENT_CA)?.certificate.start() + BACKDATING;
        Ok((now() - beginning).try_into().unwrap_or_default())
    }

    /// Returns a test for the certificates of the old client CA. It takes a certificate's issuer and that
    /// issuer's key identifier, as a member reports them.
    pub(crate) fn is_former_issuer(
        &self,
        directory: &Directory,
    ) -> anyhow::Result<impl Fn(&str, Option<&str>) -> bool + use<>> {
        let describe = |ca: &Certificate| (ca.subject(), ca.key_id().map(|id| bounded(hex(&id))));
        let issuers: Vec<_> = self.former_cas(directory, CLIENT_CA)?.iter().map(describe).collect();
        Ok(move |issuer: &str, issuer_key_id: Option<&str>| {
            issuers.iter().any(|(name, key_id)| {
                let ids = key_id.as_deref().zip(issuer_key_id);
                issuer == name && ids.is_none_or(|(own, named)| own == named)
            })
        })
    }

    /// Returns the bundles that have a CA besides the new one, which the user has put there.
    pub(crate) fn bundles_with_other_cas(directory: &Directory) -> anyhow::Result<Vec<String>> {
        let mut paths = Vec::new();
        for path in [bundles(directory, PEER_CA)?, bundles(directory, CLIENT_CA)?].concat() {
            if Certificate::read_any(directory, &path)?.len() > 1 {
                paths.push(path);
            }
        }
        Ok(paths)
    }

    fn new_stem(&self, stem: &str) -> String {
        format!(".rotations/{}/new/{stem}", self.number)
    }

    fn new_ca(&self, directory: &Directory, stem: &str) -> anyhow::Result<Authority> {
        Authority::read(directory, &self.new_stem(stem))
    }

    /// Returns the CAs in the old bundle `stem` that this rotation replaces.
    fn former_cas(&self, directory: &Directory, stem: &str) -> anyhow::Result<Vec<Certificate>> {
        let mut lost_rotations = Vec::new();
        for member in directory.members()? {
            let log = Log::read(directory, &member)?;
            lost_rotations.extend(log.changes().filter_map(|change| match change {
                Change::Rotation { ca, .. } => Some(ca.to_owned()),
                _ => None,
            }));
        }
        own_cas(directory, &format!("{}/{stem}", self.former()), &lost_rotations)
    }

    /// Plans the successor of the CA `stem`, and puts it in front of each of that CA's bundles.
    fn add_ca(&self, directory: &mut Directory, stem: &str) -> anyhow::Result<()> {
        // If the old key was lost, a later stage would otherwise keep the new key in its place.
        if !directory.has(&format!("{}/{stem}.crt", self.former())) {
            self.keep_pair(directory, stem)?;
        }
        if !directory.has(&format!("{}.crt", self.new_stem(stem))) {
            // Some TLS libraries try only the first CA of a name, so the new one gets a name of its own.
            let (_, pair) = Authority::generate(&format!("kelson-{stem}-{}", hex(&random::<4>()?)))?;
            pair.put(directory, &self.new_stem(stem));
        }
        let new = self.new_ca(directory, stem)?.certificate;
        for path in bundles(directory, stem)? {
            let bundle = Certificate::read_all(directory, &path)?;
            if !bundle.contains(&new) {
                directory.replace(&path, [&new].into_iter().chain(&bundle).map(Certificate::pem).collect());
            }
        }
        Ok(())
    }

    /// Plans to make the successor of `ca_stem` the issuing CA, and to give each member a new key and
    /// certificate from it. `kind` is `peer` or `server`.
    fn rekey_members(&self, directory: &mut Directory, ca_stem: &str, kind: &str) -> anyhow::Result<()> {
        let authority = self.new_ca(directory, ca_stem)?;
        let key = directory.read(&format!("{}.key", self.new_stem(ca_stem)))?;
        directory.put(&format!("{ca_stem}.key"), key);
        for member in directory.members()? {
            let stem = format!("{member}/{kind}");
            let path = format!("{stem}.crt");
            // `pull` has not found this member's machine. Its replacement gets certificates.
            if directory.is_missing(&path) {
                continue;
            }
            let chain = Certificate::read_all(directory, &path)?;
            if !authority.has_issued(&chain[0]) {
                self.rekey(directory, &authority, &stem, &chain[0])?;
            }
        }
        Ok(())
    }

    fn rekey_clients(&self, directory: &mut Directory) -> anyhow::Result<()> {
        let authority = self.new_ca(directory, CLIENT_CA)?;
        let revocation_list = Revoked::read(directory)?;
        for ca in self.former_cas(directory, CLIENT_CA)? {
            for client in clients::of(directory, &ca)? {
                if !revocation_list.contains(&client.certificate) {
                    self.rekey(directory, &authority, &client.stem, &client.certificate)?;
                }
            }
        }
        if Authority::has_key(directory, &format!("{}/{CLIENT_CA}", self.former())) {
            return Ok(());
        }
        // A directory that `pull` has written knows its clients only from the machines' record.
        let record = Issued::of_file(directory)?.unwrap_or_default();
        for name in record.common_names() {
            let has_files = ["crt", "key"].iter().any(|end| directory.has(&format!("{name}.{end}")));
            if names::check_client(name).is_ok()
                && !has_files
                && !revocation_list.has_all(&record.serials_of(name)?)
            {
                authority.issue_client(directory, name)?;
            }
        }
        Ok(())
    }

    fn rekey(
        &self,
        directory: &mut Directory,
        authority: &Authority,
        stem: &str,
        old: &Certificate,
    ) -> anyhow::Result<()> {
        let error_context = || format!("cannot replace {}.crt", directory.show(stem));
        let pair = authority.rekey(old).with_context(error_context)?;
        self.keep_pair(directory, stem)?;
        pair.put(directory, stem);
        Ok(())
    }

    fn keep_pair(&self, directory: &mut Directory, stem: &str) -> anyhow::Result<()> {
        directory.back_up(&format!("{stem}.key"), &self.former())?;
        directory.back_up(&format!("{stem}.crt"), &self.former())
    }

    /// Plans to take both old CAs out of all bundles, and to forget what the old client CA has issued and
    /// revoked.
    fn remove_former_cas(&self, directory: &mut Directory) -> anyhow::Result<()> {
        let former = [self.former_cas(directory, PEER_CA)?, self.former_cas(directory, CLIENT_CA)?].concat();
        for path in [bundles(directory, PEER_CA)?, bundles(directory, CLIENT_CA)?].concat() {
            let mut bundle = Certificate::read_all(directory, &path)?;
            bundle.retain(|certificate| !former.iter().any(|ca| certificate.has_key_of(ca)));
            directory.replace(&path, bundle.iter().map(Certificate::pem).collect());
        }
        let authority = self.new_ca(directory, CLIENT_CA)?;
        Revoked::hand_over(directory, &authority)?;
        Issued::default().write(directory, &authority)
    }
}

/// Returns the new client CA and the stage of the last line about a rotation in `log`.
fn last_logged(log: &Log) -> Option<(&str, Stage)> {
    log.changes().rev().find_map(|change| match change {
        Change::Rotation { ca, stage } => Some((ca, Stage::named(stage)?)),
        _ => None,
    })
}

/// Returns the cluster's own CAs in the bundle `stem`, without those that the user has added. Such a CA
/// belongs to the key beside the bundle. Without that key, or after a rotation whose files are lost, Kelson's
/// names for its CAs decide. `logged_cas` are the common names of the client CAs that rotations have made.
fn own_cas(directory: &Directory, stem: &str, logged_cas: &[String]) -> anyhow::Result<Vec<Certificate>> {
    let path = format!("{stem}.crt");
    let mut bundle = match directory.is_missing(&path) {
        true => Vec::new(),
        false => Certificate::read_all(directory, &path)?,
    };
    let key_holder = match Authority::has_key(directory, stem) {
        true => Some(Authority::read_even_if_expired(directory, stem)?.certificate),
        false => None,
    };
    let client_bundle = Certificate::read_any(directory, &path.replace(PEER_CA, CLIENT_CA))?;
    // A rotation puts its CA in front. So only a lost rotation leaves a logged CA in front of another of
    // Kelson's.
    let has_lost_rotation = matches!(&client_bundle[..], [first, second, ..]
        if logged_cas.contains(&first.common_name()) && second.is_kelsons_ca());
    bundle.retain(|ca| match &key_holder {
        Some(key_holder) if !has_lost_rotation => ca.has_key_of(key_holder),
        _ => ca.is_kelsons_ca(),
    });
    if bundle.is_empty() {
        bail!(
            "{} has no CA of 'kelson init', so the CAs need the steps in docs/by-hand.md#rotate-certificates",
            directory.show(&path)
        );
    }
    Ok(bundle)
}

/// Plans to renew the servers' certificates with the old CA, so that they outlast the wait for the
/// applications.
fn renew_servers(directory: &mut Directory) -> anyhow::Result<()> {
    let authority = Authority::read(directory, CLIENT_CA)?;
    for member in directory.members()? {
        let path = format!("{member}/server.crt");
        if let [old] = &Certificate::read_any(directory, &path)?[..]
            && authority.has_issued(old)
        {
            renewal::renew(directory, &authority, &path, &[])?;
        }
    }
    Ok(())
}

/// Returns how many rotations have begun.
fn count(directory: &Directory) -> anyhow::Result<u64> {
    if directory.is_missing(".rotations") {
        return Ok(0);
    }
    let names = directory.names(".rotations")?;
    let numbers = names.iter().filter_map(|name| name.parse::<u32>().ok().map(u64::from));
    let begun_rotations = numbers.filter(|number| !directory.is_missing(&stage_path(*number)));
    Ok(begun_rotations.max().unwrap_or(0))
}

fn stage_path(number: u64) -> String {
    format!(".rotations/{number}/stage")
}

/// Returns the paths of the directory's bundle for the CA `stem`, and of the members' copies.
fn bundles(directory: &Directory, stem: &str) -> anyhow::Result<Vec<String>> {
    directory.with_copies(&format!("{stem}.crt"))
}
