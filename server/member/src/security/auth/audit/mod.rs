//! The audit log: one JSON line per request, with who sent it, from where, on which keys, and whether it was
//! allowed.
//!
//! A line is built from a fixed list of fields (`targets.rs`), so it never holds a value, a password or a
//! token. Keys and names are escaped to printable ASCII before they are quoted. `docs/internals/formats.md`
//! specifies the format.

mod targets;

use std::any::Any;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use kelson_shared::base::calendar;
use kelson_shared::base::clock::wall_time;
use kelson_shared::config::{LogOutput, LogRotation};
use kelson_shared::rpc::errors::ClientError;
use kelson_storage::auth::{Actor, Auth};
use kelson_storage::member::MemberRecord;
use serde_json::{Value, json};

use self::targets::Targets;
use super::Peer;
use crate::logging::LineLog;

/// The errors that mean that auth has refused a request.
const DENIALS: [ClientError; 6] = [
    ClientError::PermissionDenied,
    ClientError::UserEmpty,
    ClientError::InvalidAuthToken,
    ClientError::AuthOldRevision,
    ClientError::AuthFailed,
    ClientError::AuthNoPassword,
];

/// The destination of `--audit-log`.
pub(crate) struct AuditLog(LineLog);

impl AuditLog {
    pub(super) fn open(output: &LogOutput, rotation: Option<&LogRotation>) -> Result<Self, String> {
        let report = |lines| format!("{}\n", json!({ "ts": timestamp(wall_time()), "dropped_lines": lines }));
        LineLog::open(output, rotation, report).map(Self)
    }

    /// Begins the line for one request to `rpc`.
    pub(crate) fn begin(self: &Arc<Self>, rpc: &'static str, peer: Option<&Peer>) -> Box<Entry> {
        Box::new(Entry {
            log: self.clone(),
            began: wall_time(),
            rpc,
            remote: peer.and_then(Peer::address),
            user: None,
            is_stranger: false,
            targets: Targets::default(),
            decision: "unknown",
            error: None,
        })
    }
}

/// The line of a request in flight. It is written when it is dropped, so a cancelled write leaves one too.
pub(crate) struct Entry {
    log: Arc<AuditLog>,
    began: Duration,
    rpc: &'static str,
    remote: Option<SocketAddr>,
    user: Option<Arc<str>>,
    /// Whether auth is enabled and has no user of the caller's name, as with a certificate of any common
    /// name.
    is_stranger: bool,
    targets: Targets,
    decision: &'static str,
    error: Option<String>,
}

impl Entry {
    /// Records the keys, leases, users and roles that `request` names.
    pub(crate) fn describe(&mut self, request: &dyn Any) {
        self.targets = Targets::of(request);
    }

    /// Records the member that `request` adds or changes, if it does. `members` lists the present ones.
    pub(crate) fn describe_members(
        &mut self,
        request: &dyn Any,
        members: impl FnOnce() -> Vec<MemberRecord>,
    ) {
        self.targets.add_membership_change(request, members);
    }

    /// Records who the caller is among the users of `auth`, and whether it passed the check at the entrance.
    pub(crate) fn identify(&mut self, actor: Option<&Actor>, auth: &Auth, is_admitted: bool) {
        self.is_stranger = auth.is_enabled() && actor.is_some_and(|actor| auth.user(&actor.name).is_none());
        self.user = actor.map(|actor| actor.name.clone());
        if !is_admitted {
            self.decision = "denied";
        }
    }

    /// Records how the request ended. A failure that is no denial leaves the decision unknown.
    pub(crate) fn finish(&mut self, error: Option<&ClientError>) {
        self.error = error.map(|error| targets::escape(error.text().as_bytes()));
        match error {
            None => self.decision = "allowed",
            // By text, because locks and elections drop the code.
            Some(error) if DENIALS.iter().any(|denial| denial.text() == error.text()) => {
                self.decision = "denied"
            }
            // That is how a handler's check for the root role refuses a stranger.
            Some(ClientError::UserNotFound) if self.is_stranger => self.decision = "denied",
            Some(_) => {}
        }
    }
}

impl Drop for Entry {
    fn drop(&mut self) {
        let Targets { listed, omitted, .. } = std::mem::take(&mut self.targets);
        let mut line = json!({
            "ts": timestamp(self.began),
            "user": self.user.as_deref().map(|name| targets::escape(name.as_bytes())),
            "remote": self.remote.map(|address| address.to_string()),
            "rpc": self.rpc,
            "decision": self.decision,
        });
        line["targets"] = Value::Array(listed);
        if omitted > 0 {
            line["targets_omitted"] = omitted.into();
        }
        if let Some(error) = self.error.take() {
            line["error"] = error.into();
        }
        self.log.0.push(format!("{line}\n").as_bytes());
    }
}

/// Formats a time since the Unix epoch as RFC 3339, in UTC.
fn timestamp(since_epoch: Duration) -> String {
    format!("{:.6}", calendar::timestamp(since_epoch))
}
