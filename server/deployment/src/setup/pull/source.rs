//! [`Source`]: one copy of a member's files, on its machine or in the directory; and which copy has the
//! newest change to a subject.

use kelson_shared::config::urls::Url;

use crate::setup::directory::Directory;
use crate::setup::env_file::Variables;
use crate::setup::environment::{self, CLUSTER_TOKEN, PEER_URLS};
use crate::setup::secrets::{CLUSTER_ID_FILE, is_random_token};
use crate::setup::settings::{self, Files, Sources, Unit};
use crate::setup::trust_log::{self, Change, Log};

/// The peer URL of a member that sets none.
const DEFAULT_PEER_URL: &str = "http://localhost:2380";

/// A member's files, and what they say. It has no `Debug`, because it holds keys.
#[derive(Clone)]
pub(super) struct Source {
    pub files: Files,
    /// The flattened settings.
    pub settings: Variables,
    pub log: Log,
}

impl Source {
    fn new(files: Files, unit: &Unit) -> Self {
        let sources = Sources { variables: &settings::variables_in(&files), files: &files, unit };
        Self {
            settings: sources.flattened(),
            log: Log::parse(files.get(trust_log::FILE).map_or(&[], Vec::as_slice)),
            files,
        }
    }

    /// Reads the subdirectory of the member `name`.
    pub(super) fn read(directory: &Directory, name: &str) -> anyhow::Result<Self> {
        Ok(Self::new(settings::read_files(directory, name)?, &Unit::read(directory, name)?))
    }

    /// Returns the member's first peer URL.
    pub(super) fn peer_url(&self) -> String {
        let urls = environment::urls(&self.settings, PEER_URLS);
        urls.first().map_or(DEFAULT_PEER_URL, Url::as_str).to_owned()
    }

    /// Returns the lines of the log that are about `subject`.
    pub(super) fn lines_about(&self, subject: Change<'_>) -> Log {
        self.log.only(|change| change.has_subject_of(subject))
    }
}

/// What `pull` has read on one machine.
#[derive(Clone)]
pub(crate) struct Installation {
    /// Where ssh has reached the machine.
    pub address: String,
    /// The cluster id in the machine's data, if it has data whose member has not learned of its removal.
    pub cluster_id: Option<String>,
    pub(super) source: Source,
}

impl Installation {
    /// `files` are those below `/etc/kelson`.
    pub(crate) fn new(address: String, cluster_id: Option<String>, files: Files, unit: &Unit) -> Self {
        Self { address, cluster_id, source: Source::new(files, unit) }
    }

    /// Returns the name of the machine's member.
    pub(crate) fn name(&self) -> &str {
        self.source.settings.get("ETCD_NAME").map_or("default", String::as_str)
    }

    pub(crate) fn peer_url(&self) -> String {
        self.source.peer_url()
    }

    /// Whether the machine has the settings of the member `name` at `peer_url`.
    pub(crate) fn is_of(&self, name: &str, peer_url: &str) -> bool {
        let peer_urls = environment::urls(&self.source.settings, PEER_URLS);
        self.name() == name
            && (self.peer_url() == peer_url || peer_urls.iter().any(|url| url.as_str() == peer_url))
    }

    /// Returns the names and the peer URLs of the members that the machine's settings or its log have.
    pub(crate) fn peers(&self) -> Vec<(&str, &str)> {
        let log = &self.source.log;
        let logged = log.changes().filter_map(|change| match change {
            Change::Member { name, .. } => Some((name, log.last_place_of(name)??)),
            _ => None,
        });
        environment::listed_peers(&self.source.settings).chain(logged).collect()
    }

    pub(crate) fn token(&self) -> Option<&str> {
        self.source.settings.get(CLUSTER_TOKEN).map(String::as_str)
    }

    /// Returns the value that only this cluster's machines have: the id that `pull` has left, or else a
    /// random token.
    pub(crate) fn mark(&self) -> Option<&[u8]> {
        let random_token = self.token().filter(|token| is_random_token(token));
        self.file(CLUSTER_ID_FILE).or(random_token.map(str::as_bytes))
    }

    /// Whether this is a node that kubeadm has joined to the cluster whose member has the `log`. Such a node
    /// has no id, but it has copied its peers' log, whose lines are unique.
    pub(crate) fn descends_from(&self, log: &Log) -> bool {
        let settings_changes = log.only(|change| matches!(change, Change::Set { .. }));
        self.source.settings.contains_key(settings::STATIC_POD)
            && self.file(CLUSTER_ID_FILE).is_none()
            && settings_changes.without(&self.source.log) != settings_changes
    }

    /// Returns the contents of the file at `path` below `/etc/kelson`.
    pub(crate) fn file(&self, path: &str) -> Option<&[u8]> {
        self.source.files.get(path).map(Vec::as_slice)
    }

    /// Notes that the machine is to get `id` as its [`CLUSTER_ID_FILE`].
    pub(crate) fn set_id(&mut self, id: &[u8]) {
        self.source.files.insert(CLUSTER_ID_FILE.to_owned(), id.to_vec());
    }
}

/// Returns the copy with the newest change to `subject`, if any has one. That is the directory's copy
/// `former` if it has a change that no machine has got yet, and else the machine with the most changes.
pub(super) fn newest<'a>(
    subject: Change<'_>,
    former: Option<&'a Source>,
    machines: &'a [Installation],
) -> Option<&'a Source> {
    let sources = || machines.iter().map(|machine| &machine.source);
    let is_ahead = |former: &&Source| {
        let undelivered =
            sources().fold(former.lines_about(subject), |lines, source| lines.without(&source.log));
        !undelivered.is_empty()
    };
    let most_changed = sources().max_by_key(|source| source.lines_about(subject).len());
    former.filter(is_ahead).or(most_changed.filter(|source| !source.lines_about(subject).is_empty()))
}
