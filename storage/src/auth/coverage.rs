//! [`Coverage`]: decides whether the roles of one user together cover a range of keys.
//!
//! Each role keeps its own sorted intervals. A check starts at the range's first key, and asks one role after
//! the other how far its interval reaches from there. It ends at the first role that reaches the range's end,
//! and otherwise continues at the furthest end. Most checks need one or two such lookups.
//!
//! A user with many roles, or a range across many adjoining intervals, needs many lookups. Once a user's
//! checks have together cost as much as merging the roles would, the roles are merged, and each further check
//! is a binary search. [`Unions`] keeps the result for later requests, until the next change of auth. Merging
//! only on demand keeps that change cheap, however many users a role has.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};

use parking_lot::RwLock;

use super::{Auth, Ranges, Role, User};

/// The lookups of one request after which it turns to [`Unions`], so that most requests take no lock.
const OWN_LOOKUPS_MAX: usize = 8;

/// The most memory of all unions that are kept, in bytes. Many users can share large roles, so the size of
/// the auth state does not bound it. A union that does not fit serves only the request that has merged it.
const UNIONS_BYTES_MAX: usize = if cfg!(test) { 128 << 10 } else { 32 << 20 };

/// Which of a role's ranges a check is about.
#[derive(Clone, Copy)]
pub(super) enum Right {
    Read,
    Write,
}

/// The merged roles of users, for one [`Auth`]. It never changes a decision, and is not replicated.
#[derive(Default)]
pub(super) struct Unions {
    /// For each user who has needed many lookups, one entry for each [`Right`].
    users: RwLock<BTreeMap<String, Arc<[Union; 2]>>>,
    kept_bytes: AtomicUsize,
}

#[derive(Default)]
struct Union {
    /// The lookups of all requests since the roles were last merged.
    lookups: AtomicUsize,
    /// The number of intervals in all of the user's roles.
    intervals: OnceLock<usize>,
    merged: OnceLock<Arc<Ranges>>,
}

impl Unions {
    fn of(&self, user: &str) -> Arc<[Union; 2]> {
        let known = self.users.read().get(user).cloned();
        known.unwrap_or_else(|| Arc::clone(self.users.write().entry(user.to_owned()).or_default()))
    }

    /// Returns whether a union of `bytes` may be kept, and counts it if so.
    fn try_keep(&self, bytes: usize) -> bool {
        // The lock makes the check and the addition one step.
        let _users = self.users.write();
        let fits = self.kept_bytes.load(Ordering::Relaxed) + bytes <= UNIONS_BYTES_MAX;
        if fits {
            self.kept_bytes.fetch_add(bytes, Ordering::Relaxed);
        }
        fits
    }

    /// Returns the bytes of the unions that are kept.
    #[cfg(test)]
    pub(super) fn bytes(&self) -> usize {
        let users = self.users.read();
        let kept = users.values().flat_map(|unions| unions.iter()).filter_map(|union| union.merged.get());
        kept.map(|ranges| ranges.bytes()).sum()
    }
}

/// The keys that one user may read, or those that the user may write, for the duration of one request.
pub(super) struct Coverage<'a> {
    auth: &'a Auth,
    name: &'a str,
    user: &'a User,
    right: Right,
    /// How often this request has searched a role.
    lookups: usize,
    shared: Option<Arc<[Union; 2]>>,
    merged: Option<Arc<Ranges>>,
}

impl<'a> Coverage<'a> {
    /// `user` must be the user of `auth` that is called `name`.
    pub(super) fn new(auth: &'a Auth, name: &'a str, user: &'a User, right: Right) -> Self {
        Self { auth, name, user, right, lookups: 0, shared: None, merged: None }
    }

    /// Whether the roles cover the keys that `key` and `range_end` select. An empty or inverted range counts
    /// as its first key, as in etcd.
    pub(super) fn includes(&mut self, key: &[u8], range_end: &[u8]) -> bool {
        let completes = |end: Option<&[u8]>| end.is_none_or(|end| range_end != [0] && range_end <= end);
        let (user, mut from) = (self.user, key);
        loop {
            let mut furthest = None;
            for role in &user.roles {
                if self.merged.is_none() {
                    self.merged = self.count_lookup();
                }
                if let Some(merged) = &self.merged {
                    return merged.end_from(key).is_some_and(completes);
                }
                match self.ranges_of(role).and_then(|ranges| ranges.end_from(from)) {
                    Some(end) if completes(end) => return true,
                    end => furthest = furthest.max(end.flatten()),
                }
            }
            match furthest {
                Some(end) => from = end,
                None => return false,
            }
        }
    }

    /// Counts a lookup in a role. Returns the union of the roles instead, if there is one or it is due.
    fn count_lookup(&mut self) -> Option<Arc<Ranges>> {
        self.lookups += 1;
        if self.lookups <= OWN_LOOKUPS_MAX {
            return None;
        }
        let unions = &self.auth.unions;
        if self.shared.is_none() {
            self.shared = Some(unions.of(self.name));
        }
        let union = &self.shared.as_ref()?[self.right as usize];
        if let Some(merged) = union.merged.get() {
            return Some(Arc::clone(merged));
        }
        let roles = || self.user.roles.iter().filter_map(|role| self.ranges_of(role));
        // Counting the intervals costs a lookup in each role, so that must be due too.
        let beyond_roles =
            union.lookups.fetch_add(1, Ordering::Relaxed).checked_sub(self.user.roles.len())?;
        if beyond_roles < *union.intervals.get_or_init(|| roles().map(Ranges::len).sum()) {
            return None;
        }
        union.lookups.store(0, Ordering::Relaxed);
        let merged = Arc::new(Ranges::union(roles()));
        if unions.try_keep(merged.bytes()) {
            union.merged.get_or_init(|| Arc::clone(&merged));
        }
        Some(merged)
    }

    fn ranges_of(&self, role: &str) -> Option<&'a Ranges> {
        let Role { readable, writable, .. } = self.auth.role(role)?;
        Some(match self.right {
            Right::Read => readable,
            Right::Write => writable,
        })
    }

    /// Returns how often a role has been searched.
    #[cfg(test)]
    pub(super) fn lookups(&self) -> usize {
        self.lookups
    }
}
