//! [`Coverage`]: decides whether the roles of one user together cover a range of keys.
//!
//! Each role keeps its own sorted intervals, and no union is stored for a user, because a change to one role
//! would then have to update all of its users. A check starts at the range's first key, asks every role how
//! far its interval reaches from there, and continues at the furthest end. Most checks need one such round.
//!
//! A range across many adjoining roles needs one round for each role, and so does a transaction with many
//! operations. That would take quadratic time. So once the rounds have cost as much as merging the roles
//! would, the roles are merged, and each further check is a single binary search.

use super::{Auth, Ranges, Role, User};

/// The number of lookups that are always allowed before a merge, so that ordinary requests allocate nothing.
const FREE_LOOKUPS: usize = 256;

/// The keys that one user may read, or those that the user may write, for the duration of one request.
pub(super) struct Coverage<'a> {
    auth: &'a Auth,
    user: &'a User,
    ranges_of: fn(&Role) -> &Ranges,
    /// How often a role has been searched.
    lookups: usize,
    merged: Option<Ranges>,
}

impl<'a> Coverage<'a> {
    /// `ranges_of` selects the readable or the writable ranges of a role.
    pub(super) fn new(auth: &'a Auth, user: &'a User, ranges_of: fn(&Role) -> &Ranges) -> Self {
        Self {
            auth,
            user,
            ranges_of,
            lookups: 0,
            merged: None,
        }
    }

    /// Whether the roles cover the keys that `key` and `range_end` select. An empty or inverted range counts
    /// as its first key, as in etcd.
    pub(super) fn includes(&mut self, key: &[u8], range_end: &[u8]) -> bool {
        let completes = |end: Option<&[u8]>| end.is_none_or(|end| range_end != [0] && range_end <= end);
        let mut from = key;
        loop {
            if let Some(merged) = &self.merged {
                return merged.end_from(key).is_some_and(completes);
            }
            let (mut furthest, mut intervals, mut is_complete) = (None, 0, false);
            for ranges in self.roles() {
                self.lookups += 1;
                intervals += ranges.len();
                if let Some(end) = ranges.end_from(from) {
                    is_complete |= completes(end);
                    furthest = furthest.max(end);
                }
            }
            if self.lookups > FREE_LOOKUPS + self.user.roles.len() + intervals {
                self.merged = Some(Ranges::union(self.roles()));
            }
            match furthest {
                Some(end) if !is_complete => from = end,
                _ => return is_complete,
            }
        }
    }

    fn roles(&self) -> impl Iterator<Item = &'a Ranges> + use<'a> {
        let (auth, ranges_of) = (self.auth, self.ranges_of);
        (self.user.roles.iter()).filter_map(move |name| auth.role(name).map(ranges_of))
    }

    /// Returns how often a role has been searched.
    #[cfg(test)]
    pub(super) fn lookups(&self) -> usize {
        self.lookups
    }
}
