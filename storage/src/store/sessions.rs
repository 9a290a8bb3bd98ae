//! [`Sessions`]: command deduplication. It records which commands have been applied, so that one that is
//! resent after a leader change is applied at most once.
//!
//! A command's id has three parts: the *origin* (the member that proposed it), the origin's *session* (which
//! is higher after each restart), and a sequence number. The table is part of the replicated state, so all
//! members drop the same copies.
//!
//! For example, after the sequence numbers 1, 2 and 5 were applied, a session has `next` = 3 and `above` =
//! {5}. A second copy of 2 or 5 is dropped, and 3 and 4 are still accepted. If the origin gives up on 3 and
//! 4, its next command carries `low` = 6, and the session shrinks to a single number again.

use std::collections::{BTreeMap, BTreeSet};

use bytes::{Buf, BufMut};

use crate::command::CommandId;

/// Per origin, the applied commands of its newest session.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Sessions {
    by_origin: BTreeMap<u64, Session>,
}

/// The applied sequence numbers of one session. All below `next` are applied or abandoned, `next` is not
/// applied, and `above` holds the higher ones that are.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Session {
    session: u64,
    next: u64,
    above: BTreeSet<u64>,
}

impl Sessions {
    /// Records that command `id` is about to be applied. Returns `false` if it is a duplicate or belongs to
    /// an earlier session. `low` is the lowest sequence number for which its origin still awaits an outcome.
    pub(crate) fn admit(&mut self, id: CommandId, low: u64) -> bool {
        let session = self.by_origin.entry(id.origin).or_default();
        // Only the newest session's sequence numbers are kept. A command of an earlier session may have been
        // applied already, and the process that waited for it has ended.
        if id.session < session.session {
            return false;
        }
        if id.session > session.session {
            *session = Session { session: id.session, ..Session::default() };
        }
        // The origin no longer waits for the commands below `low`. They all count as applied from here on, so
        // a late copy is dropped although its number is no longer stored.
        session.forget_below(low);
        let is_admitted = session.admit(id.seq);
        debug_assert!(!self.would_admit(id), "command {id:?} could be applied again");
        is_admitted
    }

    /// Whether [`Sessions::admit`] would accept command `id` now.
    pub(crate) fn would_admit(&self, id: CommandId) -> bool {
        self.by_origin.get(&id.origin).is_none_or(|known| {
            let is_open = id.seq >= known.next && !known.above.contains(&id.seq);
            id.session > known.session || (id.session == known.session && is_open)
        })
    }

    /// Returns the newest session in which a command of `origin` was admitted, or 0.
    pub(crate) fn newest(&self, origin: u64) -> u64 {
        self.by_origin.get(&origin).map_or(0, |session| session.session)
    }

    /// Forgets the session of `origin`. The caller must not admit its commands afterwards.
    pub(crate) fn forget(&mut self, origin: u64) {
        self.by_origin.remove(&origin);
    }

    /// Appends the big-endian encoding: the number of origins (u32), then for each its origin, session and
    /// `next` (u64), and `above` as a u32 count and u64 values.
    pub(crate) fn encode(&self, out: &mut impl BufMut) {
        out.put_u32(self.by_origin.len() as u32);
        for (origin, session) in &self.by_origin {
            out.put_u64(*origin);
            out.put_u64(session.session);
            out.put_u64(session.next);
            out.put_u32(session.above.len() as u32);
            session.above.iter().for_each(|seq| out.put_u64(*seq));
        }
    }

    /// Decodes the output of [`Sessions::encode`]; `None` if the input is truncated.
    pub(crate) fn decode(input: &mut impl Buf) -> Option<Self> {
        let mut sessions = Self::default();
        for _ in 0..input.try_get_u32().ok()? {
            let origin = input.try_get_u64().ok()?;
            let mut session = Session {
                session: input.try_get_u64().ok()?,
                next: input.try_get_u64().ok()?,
                above: BTreeSet::new(),
            };
            for _ in 0..input.try_get_u32().ok()? {
                session.above.insert(input.try_get_u64().ok()?);
            }
            sessions.by_origin.insert(origin, session);
        }
        Some(sessions)
    }
}

impl Session {
    fn forget_below(&mut self, low: u64) {
        if low > self.next {
            self.next = low;
            self.above = self.above.split_off(&low);
            self.join();
        }
    }

    fn admit(&mut self, seq: u64) -> bool {
        if seq < self.next {
            return false;
        }
        if seq > self.next {
            return self.above.insert(seq);
        }
        self.next += 1;
        self.join();
        true
    }

    /// Advances `next` past the sequence numbers that were applied out of order.
    fn join(&mut self) {
        while !self.above.is_empty() && self.above.remove(&self.next) {
            self.next += 1;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;

    use proptest::prelude::*;

    use super::*;

    fn id(session: u64, seq: u64) -> CommandId {
        CommandId { origin: 9, session, seq }
    }

    #[test]
    fn second_copies_and_ended_sessions_are_dropped() {
        let mut sessions = Sessions::default();
        assert!(sessions.admit(id(2, 1), 1));
        assert!(sessions.admit(id(2, 3), 1));
        assert!(!sessions.admit(id(2, 1), 1));
        assert!(!sessions.admit(id(2, 3), 1));
        assert!(sessions.admit(id(2, 2), 1));
        assert!(sessions.admit(id(2, 9), 9));
        assert!(!sessions.admit(id(2, 8), 1), "below the low mark");
        assert!(!sessions.admit(id(1, 100), 100));
        assert!(sessions.admit(id(3, 1), 1));
        assert!(!sessions.admit(id(2, 10), 9));
    }

    proptest! {
        #[test]
        fn each_command_is_admitted_once(steps in prop::collection::vec((1..3u64, 1..12u64, 0..6u64), 0..60)) {
            let mut sessions = Sessions::default();
            let (mut newest, mut applied) = (0, HashSet::new());
            let mut low_mark = 0;
            for (session, seq, below) in steps {
                let low = seq.saturating_sub(below);
                if session > newest {
                    (newest, low_mark) = (session, 0);
                    applied.clear();
                }
                let current = session == newest;
                if current {
                    low_mark = low_mark.max(low);
                }
                let expected = current && seq >= low_mark && applied.insert(seq);
                prop_assert_eq!(sessions.admit(id(session, seq), low), expected);
                let mut bytes = Vec::new();
                sessions.encode(&mut bytes);
                prop_assert_eq!(Sessions::decode(&mut &bytes[..]), Some(sessions.clone()));
            }
        }
    }
}
