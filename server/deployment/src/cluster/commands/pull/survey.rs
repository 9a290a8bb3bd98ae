//! [`Survey`]: finds the machines of one cluster from some of their addresses, and reads their files.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{anyhow, bail};
use kelson_shared::config::urls::Url;

use crate::cluster::desired::binary::Binary;
use crate::cluster::desired::checked_address;
use crate::cluster::remote::facts::IGNORED_SETTINGS;
use crate::cluster::remote::machine::{Remote, open_all};
use crate::cluster::world::Data;
use crate::host_migration::protocol::Login;
use crate::setup::cluster_env::{self, ClusterEnv};
use crate::setup::directory::{Directory, MEMBER_SETTINGS};
use crate::setup::environment::CLUSTER_TOKEN;
use crate::setup::names::{MemberAddress, check_login};
use crate::setup::pull::{Installation, Listing};
use crate::setup::secrets::{CLUSTER_ID_FILE, new_token};
use crate::setup::{clients, revocation, settings, trust_log};

/// Most machines that are read. A report lists at most 64 members.
const MACHINES_MAX: usize = 128;

/// A machine that has the settings of a member.
struct Found {
    installation: Installation,
    remote: Remote,
    is_static_pod: bool,
}

/// The machines that have been tried so far.
pub(super) struct Survey {
    ssh_user: String,
    /// What a node needs to examine its static pod.
    binary: Binary,
    /// The machines of the cluster.
    own: Vec<Found>,
    /// Why each other address gives nothing.
    failures: BTreeMap<String, String>,
    /// The id for the machines of a cluster without a random token.
    id: Option<Vec<u8>>,
}

impl Survey {
    /// Reads the machines at `addresses`, those of `directory`, and those that their settings list.
    pub(super) fn of(
        directory: &Directory,
        addresses: &[String],
        ssh_user: Option<&str>,
        binary: Binary,
    ) -> anyhow::Result<Self> {
        let known = if directory.has(cluster_env::FILE) { Some(ClusterEnv::read(directory)?) } else { None };
        let ssh_user = ssh_user.or(known.as_ref().map(|known| known.ssh_user.as_str())).unwrap_or("root");
        check_login(ssh_user)?;
        let mut survey = Self {
            ssh_user: ssh_user.to_owned(),
            binary,
            own: Vec::new(),
            failures: BTreeMap::new(),
            id: None,
        };
        let known_addresses = known
            .iter()
            .flat_map(|known| &known.members)
            .filter_map(|(_, address)| checked_address(address).ok());
        let mut found = survey.read(addresses.iter().cloned().chain(known_addresses).collect());
        let first_own = match known {
            Some(_) => position_of_own(&found, directory)?,
            None => found
                .iter()
                .position(|found| found.installation.cluster_id.is_some())
                .or((!found.is_empty()).then_some(0)),
        };
        let Some(first_own) = first_own else {
            return Err(survey.nothing_found(&found));
        };
        survey.own.push(found.remove(first_own));
        survey.sort_in(found);
        if let Some((address, cause)) =
            survey.failures.iter().find(|(address, cause)| addresses.contains(address) && *cause == FOREIGN)
        {
            bail!("{address} {cause}. Check the addresses. Nothing was changed");
        }
        survey.follow(&Listing::default());
        let machines = || survey.own.iter().map(|found| &found.installation);
        // If kubeadm has replaced every node, only the directory still has the id.
        let kept_id = match directory.members()?.first() {
            Some(member) => directory.read_if_present(&format!("{member}/{CLUSTER_ID_FILE}"))?,
            None => None,
        };
        survey.id = match machines().find_map(|machine| machine.file(CLUSTER_ID_FILE)) {
            Some(id) => Some(id.to_vec()),
            None if kept_id.is_some() => kept_id,
            None if machines().all(|machine| machine.mark().is_some()) => None,
            None => Some(format!("{}\n", new_token()?).into()),
        };
        Ok(survey)
    }

    /// Reads the machines of the members that `listing` or the known machines name, and that have not been
    /// tried.
    pub(super) fn follow(&mut self, listing: &Listing) {
        while self.own.len() + self.failures.len() < MACHINES_MAX {
            let listed_peers = listing.members.iter().map(|(name, url)| (name.as_str(), url.as_str()));
            let peers = self.own.iter().flat_map(|found| found.installation.peers()).chain(listed_peers);
            let unread_peers =
                peers.filter(|(name, url)| !self.own.iter().any(|found| found.installation.is_of(name, url)));
            let addresses: BTreeSet<_> = unread_peers
                .filter_map(|(_, url)| checked_address(Url::parse(url).ok()?.host()).ok())
                .collect();
            let found = self.read(addresses.into_iter().take(MACHINES_MAX).collect());
            if found.is_empty() {
                break;
            }
            self.sort_in(found);
        }
    }

    /// Returns the cluster's machines, with the id that they are to get. Those with data come first, so that
    /// a member's present machine is preferred to a former one.
    pub(super) fn installations(&self) -> Vec<Installation> {
        let mut installations: Vec<_> = self.own.iter().map(|found| found.installation.clone()).collect();
        installations.sort_by_key(|installation| installation.cluster_id.is_none());
        if let Some(id) = &self.id {
            installations.iter_mut().for_each(|installation| installation.set_id(id));
        }
        installations
    }

    /// Returns the credentials of the first of kubeadm's nodes that has some.
    pub(super) fn kubeadm_login(&mut self) -> Option<Login> {
        let mut nodes = self.own.iter_mut().filter(|found| found.is_static_pod);
        nodes.find_map(|found| found.remote.kubeadm_login().ok().filter(|login| login.key_pair.is_some()))
    }

    /// Returns a sentence for each address that gives nothing.
    pub(super) fn notes(&self) -> impl Iterator<Item = String> {
        self.failures.iter().map(|(address, cause)| format!("{address} {cause}."))
    }

    /// Returns the addresses of the machines that are to get the cluster's id.
    pub(super) fn unmarked_addresses(&self) -> Vec<&str> {
        let unmarked = self
            .own
            .iter()
            .filter(|found| self.id.is_some() && found.installation.file(CLUSTER_ID_FILE).is_none());
        unmarked.map(|found| found.installation.address.as_str()).collect()
    }

    /// Gives the machines the cluster's id, if it needs one.
    pub(super) fn leave_ids(&mut self) -> anyhow::Result<()> {
        let Some(id) = &self.id else {
            return Ok(());
        };
        for Found { installation, remote, .. } in &mut self.own {
            let result = remote.leave_id(String::from_utf8_lossy(id).trim_end());
            result.map_err(|cause| anyhow!("{}: {cause:#}. Run the command again", installation.address))?;
        }
        Ok(())
    }

    /// Reads those of `addresses` that have not been tried. Returns the machines that have a member's
    /// settings.
    fn read(&mut self, addresses: Vec<String>) -> Vec<Found> {
        let mut tried: BTreeSet<_> = self
            .own
            .iter()
            .map(|found| &found.installation.address)
            .chain(self.failures.keys())
            .cloned()
            .collect();
        let addresses: Vec<_> =
            addresses.into_iter().filter(|address| tried.insert(address.clone())).collect();
        let results = open_all(&addresses, |address| read_machine(&self.ssh_user, address, &self.binary));
        let mut found = Vec::new();
        for (address, result) in addresses.into_iter().zip(results) {
            match result {
                Ok(machine) => found.push(machine),
                Err(cause) => {
                    self.failures.insert(address, format!("{cause:#}"));
                }
            }
        }
        found
    }

    /// Adds those of `found` to the cluster's machines that belong to it.
    fn sort_in(&mut self, found: Vec<Found>) {
        for machine in found {
            match self.own.iter().any(|own| is_same_cluster(&own.installation, &machine.installation)) {
                true => self.own.push(machine),
                false => drop(self.failures.insert(machine.installation.address, FOREIGN.to_owned())),
            }
        }
    }

    fn nothing_found(&self, found: &[Found]) -> anyhow::Error {
        match found.first() {
            Some(Found { installation, .. }) => anyhow!(
                "{address} does not have the cluster of this cluster directory. To manage the cluster on \
                 that host, run 'kelson cluster pull NEW_DIRECTORY {address}'. Nothing was changed",
                address = installation.address
            ),
            None => anyhow!(
                "no host has the settings of a member. {} Check the addresses and --ssh-user. If the hosts \
                 have new addresses, pass those addresses. If all disks are lost, 'kelson cluster restore' \
                 needs no pull; see docs/recovery/restore.md",
                self.notes().collect::<Vec<_>>().join(" ")
            ),
        }
    }
}

const FOREIGN: &str = "belongs to another cluster";

/// Returns the position in `found` of a machine that belongs to the cluster of `directory`, by the same
/// evidence as in the other commands.
fn position_of_own(found: &[Found], directory: &Directory) -> anyhow::Result<Option<usize>> {
    let Some(member) = directory.members()?.into_iter().next() else {
        return Ok(None);
    };
    let files = settings::read_files(directory, &member)?;
    let token = settings::of_member(directory, &member)?.remove(CLUSTER_TOKEN);
    let log = trust_log::Log::read(directory, &member)?;
    let has_same = |machine: &Installation, file: &str| {
        files.get(file).is_some_and(|own| machine.file(file) == Some(own))
    };
    Ok(found.iter().map(|found| &found.installation).position(|machine| {
        match files.contains_key(CLUSTER_ID_FILE) {
            true => has_same(machine, CLUSTER_ID_FILE) || machine.descends_from(&log),
            false => {
                has_same(machine, "peer-ca.crt") || (token.is_some() && machine.token() == token.as_deref())
            }
        }
    }))
}

/// Whether `other` belongs to the cluster of the machine `own`.
fn is_same_cluster(own: &Installation, other: &Installation) -> bool {
    match (own.mark().zip(other.mark()), own.cluster_id.as_ref().zip(other.cluster_id.as_ref())) {
        (Some((own_mark, other_mark)), _) if own_mark == other_mark => true,
        (_, Some((own_id, other_id))) => own_id == other_id,
        (Some(_), None) => false,
        // A machine that has lost its data shows only that it was set up as one of these members.
        (None, None) => {
            own.token() == other.token() && own.peers().iter().any(|(name, url)| other.is_of(name, url))
        }
    }
}

/// Reads the machine at `address`. The text of an error follows that address in a sentence.
fn read_machine(ssh_user: &str, address: &str, binary: &Binary) -> anyhow::Result<Found> {
    let unreachable = |cause: anyhow::Error| anyhow!("is unreachable over SSH: {cause:#}");
    let no_tunnels = None;
    let mut remote = Remote::open(ssh_user, address, no_tunnels).map_err(unreachable)?;
    let mut facts = remote.own_facts().map_err(unreachable)?;
    let is_static_pod = facts.was_static_pod || facts.has_kelsons_pod;
    if is_static_pod {
        remote.use_static_pod(binary).map_err(unreachable)?;
        facts = remote.own_facts().map_err(unreachable)?;
        if facts.is_etcds {
            bail!("runs etcd in its static pod");
        }
    }
    if facts.ignores_settings {
        bail!("has a unit that {IGNORED_SETTINGS}");
    }
    // The Debian package leaves settings on every machine.
    if facts.settings.is_none()
        || (facts.data == Data::None && facts.setting("ETCD_INITIAL_CLUSTER").is_none())
    {
        bail!("has no member's settings in /etc/kelson");
    }
    // Other files may be keys that are meant for this machine alone, such as that of a CA.
    let mut paths = facts.with_sources(|sources| sources.delivered_paths());
    paths.extend(
        [
            MEMBER_SETTINGS,
            CLUSTER_ID_FILE,
            settings::ETCD_UNIT_FILE,
            settings::ETCD_USER_FILE,
            trust_log::FILE,
            clients::FILE,
            revocation::FILE,
        ]
        .map(str::to_owned),
    );
    let mut files = remote.own_files(&paths.into_iter().collect::<Vec<_>>()).map_err(unreachable)?;
    if is_static_pod {
        files.insert(MEMBER_SETTINGS.to_owned(), facts.settings_file.clone());
    } else if !files.contains_key(settings::ETCD_UNIT_FILE)
        && let Some(unit) = remote.blocked_unit().map_err(unreachable)?
    {
        files.insert(settings::ETCD_UNIT_FILE.to_owned(), format!("{unit}\n").into());
    }
    let cluster_id = match facts.data {
        Data::Of(identity) if !facts.was_removed => Some(identity.cluster_id),
        _ => None,
    };
    let installation = Installation::new(address.to_owned(), cluster_id, files, &facts.unit);
    // The name becomes that of a subdirectory.
    MemberAddress::parse(&format!("{}=localhost", installation.name()))
        .map_err(|cause| anyhow!("has a member with an {cause:#}"))?;
    Ok(Found { installation, remote, is_static_pod })
}
