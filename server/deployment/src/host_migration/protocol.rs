//! The messages between `kelson cluster` and the agent on a machine.
//!
//! The agent is a copy of the workstation's own binary, so the format needs no version. It reads one
//! [`Call`] as a line of JSON. It prints any number of lines that begin with [`DATA`], and then one that
//! begins with [`REPLY`].

use std::path::PathBuf;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::setup::env_file::Variables;

/// The first argument with which the `kelson` program is the agent.
pub const AGENT_COMMAND: &str = "move-agent";
/// Begins a line with a part of a file, in Base64.
pub(crate) const DATA: &str = "data ";
/// Begins the last line, which has a `Result` of the reply and a message, as JSON.
pub(crate) const REPLY: &str = "reply ";

/// The manifest of kubeadm's kube-apiserver.
pub(crate) const API_SERVER_MANIFEST: &str = "/etc/kubernetes/manifests/kube-apiserver.yaml";
/// Where that manifest is while the store's pod is replaced.
pub(crate) const PARKED_API_SERVER_MANIFEST: &str = "/etc/kelson/kube-apiserver.parked.yaml";

/// How long the kubelet may take to stop a pod, or to start its container. It can need 20 s to notice a
/// manifest and 15 s to admit the pod, and each of its requests to a kube-apiserver without a store can block
/// for 34 s.
pub(crate) const KUBELET_TIMEOUT: Duration = Duration::from_secs(150);

/// One run of the agent. It has no `Debug`, because it holds credentials.
#[derive(Deserialize, Serialize)]
pub(crate) struct Call {
    pub options: Options,
    pub request: Request,
}

/// What the command line gives every call.
#[derive(Clone, Default, Deserialize, Serialize)]
pub(crate) struct Options {
    /// The name of etcd's unit. Without it, the agent looks for the member.
    pub unit: Option<String>,
    /// Whether Kelson keeps etcd's user and paths even under Debian's package.
    pub is_in_place: bool,
    pub login: Login,
    /// etcd's directories at the run's first observation. They are fixed from then on, so that an etcd which
    /// starts on other directories cannot pass for the member.
    pub etcd_directories: Option<Directories>,
    /// For a learner, the client URLs of the voters. A learner accepts their tokens, but issues none.
    pub login_urls: Vec<String>,
}

/// Where a member keeps its data.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub(crate) struct Directories {
    pub data_dir: PathBuf,
    /// `None` if the WAL is in its usual place within the data directory.
    pub wal_dir: Option<PathBuf>,
}

/// The credentials of root, with which the agent calls the machine's member.
#[derive(Clone, Default, Deserialize, Serialize)]
pub(crate) struct Login {
    pub bundle: Option<Vec<u8>>,
    /// A certificate and its key.
    pub key_pair: Option<(Vec<u8>, Vec<u8>)>,
    /// A user's name and password.
    pub password: Option<(String, String)>,
}

/// What the agent is to do. The reply is `()` unless the description names another.
#[derive(Clone, Deserialize, Serialize)]
pub(crate) enum Request {
    /// Replies with the [`State`].
    Observe,
    /// Replies with the [`Roster`].
    ListMembers,
    /// Replies with the last log line of the server in charge, as a `String`.
    LastLogLine,
    /// Replies with the member's [`Hash`] at this revision, or at its current one for 0.
    Hash(i64),
    /// Prints a snapshot of the running member.
    Snapshot,
    /// Replies with a [`Survey`] of the migration to Kelson.
    CheckMove,
    /// Replies with a [`Survey`] of the rollback. A static pod would get this image of etcd.
    CheckLeave(Option<String>),
    /// Installs Kelson beside etcd, so that it cannot start yet. Replies with Kelson's data directory.
    Prepare(Preparation),
    /// Has the container runtime pull this image of etcd, for the rollback.
    PrepareLeave(String),
    /// Runs a shadow, and replies once it is equal to etcd. The shadow follows etcd until the input ends.
    Shadow,
    /// Blocks and stops etcd, and starts Kelson.
    Switch,
    /// Stops both servers, and keeps them from starting.
    Halt,
    /// Replies with the [`Log`] of the stopped member.
    Examine,
    /// Prints a snapshot of the stopped member.
    Export,
    /// Runs `kelson leave`.
    Convert,
    /// Runs `kelson leave` with the snapshot that follows the call in the input.
    ConvertFromExport,
    /// Blocks Kelson, and starts etcd.
    StartEtcd,
    /// Replies with an `Option<String>` that says why the running member accepts no write.
    TryWrite,
    /// Clears the cluster's NOSPACE alarms.
    ClearSpaceAlarms,
    /// Puts the parked manifest of kube-apiserver back.
    RestoreApiServer,
    /// Replies with the findings of `check-adoption`. The agent sends this to a child
    /// process that runs as another user.
    Inspect { flags: Vec<String>, variables: Vec<(String, String)> },
    /// Replies with an [`Examination`]. The agent sends this to a child process that has the environment
    /// of the member's key command.
    ReadLog(Directories),
    /// Checks that `kelson leave` accepts these arguments and can load its keys. The agent sends this to a
    /// child process too.
    CheckLeaveArguments(Vec<String>),
}

/// The parameters of [`Request::Prepare`].
#[derive(Clone, Deserialize, Serialize)]
pub(crate) struct Preparation {
    /// The contents of the `cluster.id` by which the cluster's directory recognizes its machines.
    pub cluster_mark: String,
    /// Kelson's image, for a static pod.
    pub image: Option<String>,
    pub has_shadow: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Deserialize, Serialize)]
pub(crate) enum Server {
    #[default]
    Etcd,
    Kelson,
}

impl Server {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Etcd => "etcd",
            Self::Kelson => "Kelson",
        }
    }
}

/// What starts a machine's member.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub(crate) enum Manager {
    /// systemd, with the name of etcd's unit.
    Unit(String),
    /// The kubelet, with etcd's image if the machine knows it.
    StaticPod(Option<String>),
}

/// The kube-apiserver of the kubelet that runs a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub(crate) enum ApiServer {
    /// The member is not a static pod, or its kubelet is standalone.
    None,
    /// It runs on another host, so a migration cannot keep the kubelet from waiting for it.
    Remote,
    /// It is a static pod on this host.
    Installed,
    /// It is a static pod on this host, and a migration has taken its manifest away.
    Parked,
}

impl ApiServer {
    /// Whether it is a static pod on the member's host.
    pub(crate) fn is_local(self) -> bool {
        matches!(self, Self::Installed | Self::Parked)
    }
}

/// What `kelson move-agent pod describe` finds on a node. It has no `Debug`, because it holds secrets.
#[derive(Clone, Default, Deserialize, Serialize)]
pub(crate) struct PodFacts {
    /// Whether the member has a manifest, installed or parked. Without one, the other fields are empty.
    pub has_manifest: bool,
    pub is_parked: bool,
    /// Whether the manifest runs etcd.
    pub is_etcds: bool,
    /// The manifest's flags and variables.
    pub flags: Vec<String>,
    pub variables: Variables,
    /// The variables that `kelson.env` had when the running member started.
    pub applied_variables: Option<Variables>,
    /// Why the pod cannot be stopped and started safely, with the remedy.
    pub obstacle: Option<String>,
    /// The state of the node's kube-apiserver, if it has one.
    pub api_server: Option<Readiness>,
}

/// Whether a kube-apiserver passes its readiness check.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub(crate) enum Readiness {
    Ready,
    /// It is not ready, and its store has started less than [`KUBELET_TIMEOUT`] ago.
    Starting,
    Down,
}

/// The data in a member's directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Deserialize, Serialize)]
pub(crate) struct Data {
    pub format: Server,
    pub cluster_id: u64,
    pub member_id: u64,
}

/// How far any move to Kelson has ever got on a machine.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub(crate) enum Trace {
    None,
    /// A migration was prepared.
    Settings,
    /// The machine has data in Kelson's format, in use or set aside.
    Data,
}

/// What a machine shows of its member.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub(crate) struct State {
    pub name: String,
    pub peer_urls: Vec<String>,
    pub client_urls: Vec<String>,
    pub manager: Manager,
    pub api_server: ApiServer,
    pub etcd_directories: Directories,
    /// The server that a boot would start.
    pub in_charge: Option<Server>,
    /// The server that has a process, with a text that identifies that process.
    pub running: Option<(Server, String)>,
    /// Whether the manager reports that the server in charge has exited.
    pub has_exited: bool,
    /// `None` if it is missing, unreadable or being exchanged.
    pub data: Option<Data>,
    /// How the running etcd differs from [`Self::data`], if it has started on other data.
    pub mismatch: Option<String>,
    pub trace: Trace,
    /// The status of a member that has completed a linearizable read, or why it has not.
    pub status: Result<Status, String>,
    /// The bytes that the process has read and written.
    pub io_bytes: u64,
    pub election_timeout: Duration,
}

impl State {
    /// Whether `server` has a process.
    pub(crate) fn runs(&self, server: Server) -> bool {
        self.running.as_ref().is_some_and(|(running, _)| *running == server)
    }

    /// Returns the cluster id in the data, if that is in the format of `server`.
    pub(crate) fn cluster_of(&self, server: Server) -> Option<u64> {
        self.data.filter(|data| data.format == server).map(|data| data.cluster_id)
    }
}

/// The status of a member that serves.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub(crate) struct Status {
    /// The version of etcd's API.
    pub version: String,
    pub is_leader: bool,
    pub database_bytes: u64,
    pub used_bytes: u64,
    pub alarms: Vec<String>,
}

/// The members of a cluster, as one of them knows them.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub(crate) struct Roster {
    /// The index of the log entry up to which the list is current.
    pub index: u64,
    pub members: Vec<Listed>,
}

/// One member of a [`Roster`].
#[derive(Clone, Debug, Deserialize, Serialize)]
pub(crate) struct Listed {
    pub id: u64,
    pub name: String,
    pub peer_urls: Vec<String>,
    pub is_learner: bool,
}

/// What the log of a stopped member holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub(crate) enum Log {
    /// The files are etcd's own, and no conversion changes them.
    Etcds,
    /// Kelson has logged nothing since the adoption, so etcd's files can be put back.
    Unused,
    /// Kelson's log ends at this term and index. The member may have been converted for etcd, which has not
    /// used the result yet.
    EndsAt(u64, u64),
}

/// What the files of a stopped member show.
#[derive(Deserialize, Serialize)]
pub(crate) struct Examination {
    pub log: Log,
    /// Empty for etcd's own files.
    pub roster: Roster,
}

/// The result of the checks on one machine. Each text is a whole sentence.
#[derive(Default, Deserialize, Serialize)]
pub(crate) struct Findings {
    pub problems: Vec<String>,
    pub warnings: Vec<String>,
    pub notes: Vec<String>,
}

impl Findings {
    pub(crate) fn problem(&mut self, text: impl Into<String>) {
        self.problems.push(text.into());
    }

    /// Returns each finding after its kind, the gravest last.
    pub(crate) fn lines(&self) -> impl Iterator<Item = String> {
        let kinds = [("note", &self.notes), ("warning", &self.warnings), ("problem", &self.problems)];
        kinds.into_iter().flat_map(|(kind, texts)| texts.iter().map(move |text| format!("{kind}: {text}")))
    }
}

/// What a migration or a rollback would do on one machine. It has no `Debug`, because settings can hold
/// secrets.
#[derive(Default, Deserialize, Serialize)]
pub(crate) struct Survey {
    pub findings: Findings,
    /// The settings that Kelson gets in a migration.
    pub settings: Variables,
    /// Whether the data moves to Kelson's own user and directory.
    pub changes_user: bool,
    /// The drop-in that gives a machine which joins later etcd's user; empty if the user changes.
    pub user_drop_in: String,
    /// Why a static pod cannot get a `kelson.env`.
    pub settings_obstacle: Option<String>,
    /// Why the stopped member cannot be converted for etcd.
    pub refusal: Option<String>,
    /// The free space on the file system of the data, unless that reports no size.
    pub free_bytes: Option<u64>,
}
