//! [`Interruption`]: why a shadow cannot go on as it is. Also prints the shadow's lines.

use std::io::{self, Write};

use kelson_storage::error::Fault;
use kelson_storage::store::ReadError;
use serde::{Deserialize, Serialize};

/// What ends a copy or a replay.
#[derive(Debug)]
pub(super) enum Interruption {
    /// SIGTERM or SIGINT.
    Signal,
    /// etcd cannot be called or read for now.
    Unavailable(String),
    /// etcd refuses the credentials.
    Denied(String),
    /// The copy cannot follow etcd's log, so a new one is needed.
    Stale(String),
    /// The copy differs from etcd.
    Differs(String),
    /// Only the operator can help.
    Fatal(String),
}

impl Interruption {
    /// Classifies a fault in reading etcd's WAL.
    pub(super) fn of_wal(fault: Fault) -> Self {
        match fault {
            Fault::Io { .. } => Self::Unavailable(fault.to_string()),
            _ => Self::Stale(fault.to_string()),
        }
    }
}

impl From<Fault> for Interruption {
    /// Classifies a fault in the shadow's own directory.
    fn from(fault: Fault) -> Self {
        match fault {
            Fault::Damaged { .. } => Self::Stale(fault.to_string()),
            _ => Self::Fatal(fault.to_string()),
        }
    }
}

impl From<ReadError> for Interruption {
    fn from(error: ReadError) -> Self {
        match error {
            ReadError::Fault(fault) => fault.into(),
            other => Self::Fatal(format!("cannot read the copy: {other}")),
        }
    }
}

/// If this variable is set, the shadow also prints each [`Event`] as a line of JSON. The agent of
/// `kelson cluster adopt` sets it.
pub const EVENTS_VARIABLE: &str = "KELSON_SHADOW_EVENTS";

/// What a shadow reports to the program that has started it.
#[derive(Deserialize, Serialize)]
pub enum Event {
    /// A comparison has found the copy equal to etcd's data.
    Equal { revision: u64 },
}

impl Event {
    pub(super) fn report(&self) {
        if std::env::var_os(EVENTS_VARIABLE).is_some() {
            say(&serde_json::to_string(self).expect("an event is JSON"));
        }
    }
}

/// Prints a result on standard output. The shadow goes on if no one reads it.
pub(super) fn say(line: &str) {
    let _ = writeln!(io::stdout(), "{line}");
}

/// Prints anything else on standard error, with control characters escaped, since it can quote etcd.
pub(super) fn warn(line: &str) {
    let _ = writeln!(io::stderr(), "kelson shadow: {}", kelson_shared::base::key_text::printable(line));
}
