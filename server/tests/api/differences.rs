//! Where Kelson answers differently from etcd on purpose, as far as these tests meet it. A test may expect
//! two answers only by naming an entry here; `docs/reference/differences.md` tells users the same.

use std::process::Command;
use std::sync::OnceLock;

use crate::api::harness::target_binary;

/// One answer that differs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[cfg_attr(not(feature = "slow-tests"), allow(dead_code, reason = "only slow suites use some variants"))]
pub enum Difference {
    /// A simple token survives a restart, and a login writes nothing to the log. etcd replicates each token
    /// and keeps it in memory.
    TokensAreSelfContained,
    /// A watcher that loses its permission or its password is cancelled. etcd goes on delivering events.
    WatchersFollowPermissions,
    /// A watcher that starts far ahead of the cluster is canceled as compacted. etcd lets it wait.
    FarAheadWatcherIsCanceled,
    /// The gateway refuses an enum name that it does not know. etcd 3.7 takes the enum's first value.
    UnknownEnumName,
    /// By default, web pages of other origins and browsers that use a foreign name are refused. etcd serves
    /// them.
    WebPagesAreRefused,
    /// `--audit-log`, which etcd lacks.
    AuditLog,
    /// A range with `keys_only` has each key's lease, as in etcd 3.5. etcd 3.7 drops it.
    KeysOnlyHasLeases,
    /// RangeStream with a sort target and no order. etcd sorts within each chunk, and Kelson sorts the whole
    /// result.
    RangeStreamSortsAll,
    /// MemberUpdate with a malformed peer URL. etcd commits it, and every member that applies it ends;
    /// Kelson refuses with "given member URLs are invalid". The test does not ask etcd.
    MalformedUrlInMemberUpdate,
    /// Alarm with an action that does not exist. etcd's handler ends the call without a usable answer;
    /// Kelson refuses with InvalidArgument. The test does not ask etcd.
    UnknownAlarm,
    /// A new voter counts towards Kelson's quorum once it has caught up. In etcd it counts immediately, so a
    /// single member that adds a second one is unavailable until that one runs.
    VoterCatchesUpFirst,
    /// MemberPromote for a voter that has not started. etcd checks its progress first and reports that it is
    /// not in sync; Kelson reports that it is not a learner.
    PromotionOfUnstartedVoter,
    /// MemberPromote for a learner that has stopped. etcd compares only its last acknowledged index with the
    /// leader's, and makes it a voter. Kelson refuses. The test does not ask etcd.
    StoppedLearnerIsNotPromoted,
    /// A membership change that a follower receives right after it has responded to another one. If etcd's
    /// leader has not applied the first change yet, it drops the second, and the call times out. Kelson
    /// serves both.
    BackToBackMemberChanges,
    /// A put that crosses the quota while it is applied. etcd stores it and answers with an error; Kelson
    /// answers with the error and stores nothing.
    PutOverQuotaIsNotStored,
    /// An alarm of the quota goes by itself once there is room; etcd's stays until it is disarmed.
    RoomClearsTheAlarm,
    /// Defragment completes a pending compaction first. etcd's does not wait for one, so there the test
    /// compacts with `physical`.
    DefragmentFinishesCompaction,
    /// Free pages go back to the file system as holes, unless `--reclaim-space=false`. etcd has neither.
    SpaceReclamation,
    /// What bad input and unread responses may cost: Kelson's bound on memory, and what it logs of it, are
    /// promises of its own.
    BoundedMemory,
    /// An overloaded member is shared fairly among its clients. etcd serves them in order of arrival.
    Fairness,
    /// Kelson serves gRPC reflection.
    Reflection,
    /// Kelson's gateway refuses a body that is announced as too long without reading it, and a stream whose
    /// first request is invalid JSON. etcd reads any body, and leaves such a stream open.
    GatewayRefusesEarly,
    /// A unary call over WebSocket. etcd waits for the end of its request body, which never comes.
    UnaryOverWebSocket,
    /// Kelson serves a gRPC call over HTTP/1.1 too.
    GrpcOverHttp1,
    /// The port and the protocol of members among themselves.
    PeerProtocol,
}

impl Difference {
    /// Whether the server under test answers Kelson's way.
    pub fn applies(self) -> bool {
        is_kelson()
    }
}

/// Whether the server under test is Kelson: with `KELSON_API_ENDPOINTS` what `KELSON_API_TARGET` says
/// (default `kelson`), otherwise what the binary's `--version` says.
pub(crate) fn is_kelson() -> bool {
    static KELSON: OnceLock<bool> = OnceLock::new();
    *KELSON.get_or_init(|| {
        if std::env::var_os("KELSON_API_ENDPOINTS").is_some() {
            return std::env::var("KELSON_API_TARGET").as_deref() != Ok("etcd");
        }
        let output = Command::new(target_binary()).arg("--version").output().expect("the target binary runs");
        String::from_utf8_lossy(&output.stdout).to_lowercase().contains("kelson")
    })
}
