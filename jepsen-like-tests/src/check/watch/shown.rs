//! Tracks the newest revision that each member had returned at each time. This bounds where a watcher without
//! a start revision may begin.
//!
//! The revision in the response to the watcher's creation is no such bound, because etcd reads it after
//! creating the watcher. On a member that is catching up, the first events can therefore be older than that
//! response. They must not be older than a revision that the member returned before the client requested the
//! watcher.

use std::collections::BTreeMap;

use crate::check::Evidence;
use crate::history::Record;

/// The newest revision that each member had returned to a client, over time.
#[derive(Debug, Default)]
pub(super) struct Shown {
    /// For each member: time, and the newest revision seen until then in the life of its process.
    members: BTreeMap<u32, Vec<(u64, i64)>>,
}

impl Shown {
    pub(super) fn find(evidence: &Evidence<'_>) -> Self {
        let mut members: BTreeMap<u32, Vec<(u64, i64)>> = BTreeMap::new();
        for operation in &evidence.operations {
            if let (Some(member), Some(response)) = (operation.member, operation.response()) {
                let seen = (operation.ret, response.header().revision);
                members.entry(member).or_default().push(seen);
            }
        }
        for record in &evidence.history.records {
            if let Record::Process(process) = record {
                // A new process may be behind the one before it.
                members.entry(process.member).or_default().push((process.at, 0));
            }
        }
        for seen in members.values_mut() {
            seen.sort_unstable();
            let mut newest = 0;
            for (_, revision) in seen {
                newest = if *revision == 0 { 0 } else { newest.max(*revision) };
                *revision = newest;
            }
        }
        Self { members }
    }

    /// The newest revision that a member had shown by this time; none if it is not known which member it is.
    pub(super) fn by(&self, member: Option<u32>, at: u64) -> Option<i64> {
        let seen = self.members.get(&member?);
        let before = |seen: &Vec<(u64, i64)>| seen.partition_point(|(time, _)| *time < at);
        let last = seen.and_then(|seen| seen.get(before(seen).checked_sub(1)?));
        Some(last.map_or(0, |(_, revision)| *revision))
    }
}
