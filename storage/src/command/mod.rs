//! [`Command`]: a replicated operation before it is applied. [`codec`] encodes commands for the Raft log.
//!
//! A command carries every input that depends on time or randomness (lease ids, terms), because apply must be
//! deterministic. The proposer has already done all validation that does not depend on the state.

pub mod auth;
pub mod codec;
mod operation;

use bytes::Bytes;

use self::auth::{Actor, AuthChange};
pub use self::operation::Operation;
use crate::feature_level::FeatureLevel;

/// A replicated change, or a read that must be ordered with changes (a transaction).
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Command {
    /// Write one key.
    Put(Put),
    /// Delete a range of keys.
    DeleteRange(DeleteRange),
    /// Compare, then run one of two branches.
    Txn(Txn),
    /// Forget history below a revision.
    Compact {
        /// Reads below this revision fail from now on. Signed, because etcd accepts 0 once and refuses
        /// negatives.
        revision: i64,
    },
    /// Create a lease.
    LeaseGrant {
        /// Chosen by the proposer when the client sent 0; any value, negative ones included.
        id: i64,
        /// Seconds, already raised to the minimum by the proposer.
        ttl: i64,
    },
    /// End a lease and delete its keys in one revision.
    LeaseRevoke {
        /// Which lease.
        id: i64,
        /// Set when the leader counted the lease out: the term of that leader. Rejected in any other term.
        expiry_term: Option<u64>,
    },
    /// Raise, clear or list alarms.
    Alarm {
        /// What to do.
        action: AlarmAction,
        /// The member the alarm is about.
        member: u64,
        /// Which alarm.
        alarm: AlarmKind,
    },
    /// A member tells its name and client URLs (etcd's "publish").
    PublishMember {
        /// The member's id.
        id: u64,
        /// Its `--name`.
        name: String,
        /// Its `--advertise-client-urls`.
        client_urls: Vec<String>,
    },
    /// The version that all members agree to speak, `major.minor.0`.
    ClusterVersion {
        /// E.g. `3.7.0`.
        version: String,
    },
    /// Raises the cluster's feature level. In the log of an earlier release it can also lower the level.
    SetFeatureLevel {
        /// The new level.
        level: FeatureLevel,
    },
    /// Changes users, roles or the auth switch. It needs feature level 2.
    Auth(Box<AuthChange>),
    /// A command of an identified user. Any other is anonymous, and apply rejects it if it needs a
    /// permission. It needs feature level 2.
    AsUser {
        /// Who sent it.
        actor: Actor,
        /// What to do.
        command: Box<Command>,
    },
    /// Raises a member's NOSPACE alarm, and records that its quota is the cause, so that the alarm may be
    /// cleared once there is room. It needs feature level 3.
    QuotaExceeded {
        /// The member whose quota is used up.
        member: u64,
    },
    /// Records or clears the remaining TTL of leases. It needs feature level 3. The leader appends it with
    /// [`CommandId::NONE`].
    CheckpointLeases {
        /// The term of the leader that counts the TTLs. Rejected in any other term.
        term: u64,
        /// Each lease's id and change. Leases that do not exist are skipped.
        leases: Vec<(i64, LeaseCheckpoint)>,
    },
    /// Begins a timeline of the archive, or ends one of its segments. It needs feature level 3.
    Timeline(TimelineChange),
    /// Sets the [`HistoryId`](crate::history_id::HistoryId), unless the present one is not `replaces`. It
    /// needs feature level 4.
    SetHistoryId {
        /// The new id: a random number that is not 0.
        id: u64,
        /// The present id; 0 if there is none.
        replaces: u64,
        /// Whether the cluster was bootstrapped without data.
        began_empty: bool,
    },
}

/// A change to the archive's [`Timeline`](crate::archive::Timeline). One that finds another state than it
/// names has no effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TimelineChange {
    /// Begins a timeline after this entry.
    Begin {
        /// Its id: a random number that is not 0.
        id: u64,
        /// The id of the present timeline; 0 if there is none.
        replaces: u64,
        /// The proposer's clock, in Unix milliseconds.
        time_ms: u64,
    },
    /// Ends the open segment with this entry.
    Seal {
        /// The id of the timeline.
        timeline: u64,
        /// The index at which that segment begins.
        after: u64,
        /// The index at which the newest segment ends that the proposer has found in the archive.
        archived: u64,
    },
}

/// A change to the checkpoint of a lease: the remaining TTL from which a new leader continues.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LeaseCheckpoint {
    /// Removes the checkpoint, so that a new leader starts at the granted TTL.
    Clear,
    /// Gives a lease without a checkpoint one of its granted TTL.
    Mark,
    /// Sets the checkpoint, in seconds, if the lease has one. It is clamped between 1 and the granted TTL.
    Remaining(i64),
}

/// A coarse class of [`Command`], which cannot gain variants. [`Operation`] tells all commands apart.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CommandKind {
    /// [`Command::Put`].
    Put,
    /// [`Command::DeleteRange`].
    DeleteRange,
    /// [`Command::Txn`].
    Txn,
    /// [`Command::Compact`].
    Compact,
    /// [`Command::LeaseGrant`].
    LeaseGrant,
    /// [`Command::LeaseRevoke`].
    LeaseRevoke,
    /// [`Command::Alarm`] and [`Command::QuotaExceeded`].
    Alarm,
    /// [`Command::PublishMember`].
    PublishMember,
    /// The cluster's settings: [`Command::ClusterVersion`], [`Command::SetFeatureLevel`] and
    /// [`Command::Auth`]. Also [`Command::CheckpointLeases`], [`Command::Timeline`] and
    /// [`Command::SetHistoryId`], which no client sends either.
    ClusterVersion,
}

impl CommandKind {
    /// All of them, in the order of declaration.
    pub const ALL: [Self; 9] = [
        Self::Put,
        Self::DeleteRange,
        Self::Txn,
        Self::Compact,
        Self::LeaseGrant,
        Self::LeaseRevoke,
        Self::Alarm,
        Self::PublishMember,
        Self::ClusterVersion,
    ];
}

impl Command {
    /// Returns its coarse class. See also [`Command::operation`].
    pub fn kind(&self) -> CommandKind {
        match self {
            Self::Put(_) => CommandKind::Put,
            Self::DeleteRange(_) => CommandKind::DeleteRange,
            Self::Txn(_) => CommandKind::Txn,
            Self::Compact { .. } => CommandKind::Compact,
            Self::LeaseGrant { .. } => CommandKind::LeaseGrant,
            Self::LeaseRevoke { .. } => CommandKind::LeaseRevoke,
            Self::Alarm { .. } | Self::QuotaExceeded { .. } => CommandKind::Alarm,
            Self::PublishMember { .. } => CommandKind::PublishMember,
            Self::ClusterVersion { .. }
            | Self::SetFeatureLevel { .. }
            | Self::Auth(_)
            | Self::Timeline(_)
            | Self::SetHistoryId { .. }
            | Self::CheckpointLeases { .. } => CommandKind::ClusterVersion,
            Self::AsUser { command, .. } => command.kind(),
        }
    }

    /// Returns the command without its [`Command::AsUser`] wrapper.
    pub fn inner(&self) -> &Self {
        match self {
            Self::AsUser { command, .. } => command.inner(),
            command => command,
        }
    }

    /// Returns the user who sent the command.
    pub fn actor(&self) -> Option<&Actor> {
        match self {
            Self::AsUser { actor, .. } => Some(actor),
            _ => None,
        }
    }
}

/// Which command of which process this is: a second copy is dropped at apply.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct CommandId {
    /// The member whose client sent it.
    pub origin: u64,
    /// The incarnation of that member's process; grows with every start, durably.
    pub session: u64,
    /// Counts the commands of that session, from 1.
    pub seq: u64,
}

impl CommandId {
    /// The id of a [`Command::CheckpointLeases`] that is appended once and never resent. It belongs to no
    /// session, and apply reports no outcome for it.
    pub const NONE: Self = Self { origin: 0, session: 0, seq: 0 };
}

/// A command on its way through the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Proposal {
    /// Identity, for deduplication and for finding the waiter.
    pub id: CommandId,
    /// The origin's lowest sequence number still without an outcome: everything below needs no memory.
    pub low: u64,
    /// What to do.
    pub command: Command,
}

/// Write one key.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Put {
    /// Not empty.
    pub key: Bytes,
    /// May be empty.
    pub value: Bytes,
    /// 0: no lease (and a former one is detached).
    pub lease: i64,
    /// Answer with the pair as it was before.
    pub prev_kv: bool,
    /// Keep the stored value; the key must exist.
    pub ignore_value: bool,
    /// Keep the stored lease; the key must exist.
    pub ignore_lease: bool,
}

/// Delete every key of a range.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DeleteRange {
    /// Start of the range; not empty.
    pub key: Bytes,
    /// etcd's range end: empty for the single key, one zero byte for "from key on".
    pub range_end: Bytes,
    /// Answer with the deleted pairs.
    pub prev_kv: bool,
}

/// A read of a range of keys at one revision.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Range {
    /// Start of the range; not empty.
    pub key: Bytes,
    /// etcd's range end: empty for the single key, one zero byte for "from key on".
    pub range_end: Bytes,
    /// At most so many pairs; 0 or less: all.
    pub limit: i64,
    /// Read as of this revision; 0 or less: the newest (inside a transaction a negative one is compacted).
    pub revision: i64,
    /// Order of the answer.
    pub sort_order: SortOrder,
    /// What to order by.
    pub sort_target: SortTarget,
    /// Answer without values.
    pub keys_only: bool,
    /// Answer with the count alone.
    pub count_only: bool,
    /// Filters; 0: not set. Both ends inclusive.
    pub min_mod_revision: i64,
    /// See `min_mod_revision`.
    pub max_mod_revision: i64,
    /// See `min_mod_revision`.
    pub min_create_revision: i64,
    /// See `min_mod_revision`.
    pub max_create_revision: i64,
}

/// etcd's `SortOrder`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum SortOrder {
    /// Ascending by the target. As in etcd, a limit is applied in key order first, before the sort.
    #[default]
    None,
    /// Smallest first.
    Ascend,
    /// Largest first.
    Descend,
}

/// etcd's `SortTarget`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum SortTarget {
    /// By key.
    #[default]
    Key,
    /// By number of writes since creation.
    Version,
    /// By creation revision.
    Create,
    /// By newest revision.
    Mod,
    /// By value bytes.
    Value,
}

/// Compare, then one of two branches.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Txn {
    /// All must hold for `success` to run; an empty list holds.
    pub compares: Vec<Compare>,
    /// Runs when all compares hold.
    pub success: Vec<TxnOp>,
    /// Runs otherwise.
    pub failure: Vec<TxnOp>,
}

/// One operation of a branch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TxnOp {
    /// Read.
    Range(Range),
    /// Write one key.
    Put(Put),
    /// Delete a range.
    DeleteRange(DeleteRange),
    /// A nested transaction; its compares see the state before the whole transaction.
    Txn(Txn),
}

/// One condition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Compare {
    /// Start of the range; not empty.
    pub key: Bytes,
    /// Empty for the single key; otherwise every key of the range must satisfy the condition.
    pub range_end: Bytes,
    /// How the stored field must relate to the operand.
    pub result: CompareResult,
    /// The field and the operand.
    pub operand: CompareOperand,
}

/// `stored RESULT operand`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CompareResult {
    /// stored == operand
    Equal,
    /// stored > operand
    Greater,
    /// stored < operand
    Less,
    /// stored != operand
    NotEqual,
    /// An enum number etcd does not know: holds for every key.
    Always,
}

/// The stored field that is compared, and with what.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CompareOperand {
    /// Number of writes since creation.
    Version(i64),
    /// Creation revision.
    Create(i64),
    /// Newest revision.
    Mod(i64),
    /// Value bytes; an absent key never satisfies this one.
    Value(Bytes),
    /// Lease id.
    Lease(i64),
    /// A target number etcd does not know: both sides count as equal.
    Unknown,
}

/// etcd's `AlarmAction`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AlarmAction {
    /// List.
    Get,
    /// Raise.
    Activate,
    /// Clear.
    Deactivate,
}

/// etcd's `AlarmType`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum AlarmKind {
    /// No alarm; in a list request: all of them.
    None,
    /// The database quota is used up.
    NoSpace,
    /// Members disagree about the data.
    Corrupt,
}
