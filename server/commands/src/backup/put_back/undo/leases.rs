//! [`Leases`]: decides whether `undo` may change a key that has a lease, or had one.
//!
//! Such a key belongs to the client that renews the lease. If that client has deleted it, as it does to
//! release a lock, nobody would delete it again. If somebody else has, the client may never notice. So the
//! key is restored only if its lease is alive, and either `--exact` names it or no change since can be its
//! owner's. The owner is the user who wrote the value to restore.

use std::collections::hash_map::Entry;
use std::collections::{BTreeSet, HashMap};

use kelson_storage::archive::Cause;

use super::super::cluster::{Cluster, Record};
use super::super::job::Job;
use super::super::plan::Step;
use super::super::selection::Selection;
use super::tally::{Culprit, Tally, Touched};
use crate::common::output::CommandError;

/// The author and the kind of some requests, by their revisions.
pub(crate) type Requests = HashMap<u64, (String, Cause)>;

/// Returns the requests of those revisions that a history still has.
pub(crate) type AuthorsAt<'a> = dyn FnMut(&BTreeSet<u64>) -> Result<Requests, CommandError> + 'a;

/// Why a key stays as it is.
pub(super) struct Obstacle {
    pub reason: &'static str,
    /// Whether the key then differs from what it would be without the selected changes.
    pub is_failure: bool,
}

/// The leases and the owners of the keys of one plan.
pub(super) struct Leases<'a> {
    job: &'a Job,
    is_alive: HashMap<i64, bool>,
    /// The requests that wrote the records to restore.
    owners: Requests,
}

impl<'a> Leases<'a> {
    pub(super) fn look_up(
        job: &'a Job,
        steps: &[Step],
        tally: &Tally,
        cluster: &mut Cluster,
        authors_at: &mut AuthorsAt<'_>,
    ) -> Result<Self, CommandError> {
        let (mut is_alive, mut revisions) = (HashMap::new(), BTreeSet::new());
        for step in steps.iter().filter(|step| step.existed() && !is_ignored(job, &step.key)) {
            let touched = &tally.keys[&step.key];
            if step.lease != 0
                && let Entry::Vacant(unknown) = is_alive.entry(step.lease)
            {
                unknown.insert(cluster.has_lease(step.lease)?);
            }
            let has_owner = is_alive.get(&step.lease).copied().unwrap_or(touched.was_leased);
            if has_owner && (matches!(touched.culprit, Culprit::User(_)) || is_named_after_lease(step)) {
                revisions.insert(step.mod_revision.cast_unsigned());
            }
        }
        let owners = if revisions.is_empty() { HashMap::new() } else { authors_at(&revisions)? };
        Ok(Self { job, is_alive, owners })
    }

    /// Returns why `step` must not write `old_value` over `present`, if a lease forbids that.
    pub(super) fn obstacle(
        &self,
        step: &Step,
        touched: &Touched,
        old_value: Option<&[u8]>,
        present: Option<&Record>,
    ) -> Option<Obstacle> {
        let owner = self.owners.get(&step.mod_revision.cast_unsigned());
        // A lock has no value, and a candidate campaigns and resigns with a transaction. Either would lose
        // its place in the queue, whoever has deleted it.
        let is_lock = || {
            is_named_after_lease(step)
                && (old_value.is_some_and(<[u8]>::is_empty)
                    || touched.was_deleted_by_txn
                    || owner.is_some_and(|(_, cause)| *cause == Cause::Txn))
        };
        let is_damaged = || match &touched.culprit {
            Culprit::Ranges => true,
            Culprit::User(user) => owner.is_some_and(|(name, _)| **name != **user),
            Culprit::Unknown => false,
        };
        let (reason, is_failure) = match self.is_alive.get(&step.lease) {
            _ if step.lease == 0 && present.is_none_or(|record| record.lease == 0) => return None,
            _ if is_ignored(self.job, &step.key) => ("Kubernetes keeps it only for a while", false),
            Some(false) => ("its lease has ended", present.is_some()),
            Some(true) if is_lock() => ("it is a lock, which nobody would release again", true),
            Some(true) if is_named_after_lease(step) && owner.is_none() => {
                ("it may be a lock, because the history lacks the request that wrote it", true)
            }
            _ if is_exact(self.job) || (step.existed() && touched.ends_with(present) && is_damaged()) => {
                return None;
            }
            _ => ("its lease is alive, and its owner may have made the change; --exact undoes it", true),
        };
        Some(Obstacle { reason, is_failure })
    }
}

/// Whether the key of `step` has the form that etcd's locks and elections use, and some services too.
fn is_named_after_lease(step: &Step) -> bool {
    step.key.ends_with(format!("/{:x}", step.lease).as_bytes())
}

fn is_exact(job: &Job) -> bool {
    matches!(job.selection, Selection::Exact(_))
}

/// Whether nobody misses `key` if it has a lease. Each deleted namespace has such Events.
pub(super) fn is_ignored(job: &Job, key: &[u8]) -> bool {
    job.root.is_transient(key) && !is_exact(job)
}
