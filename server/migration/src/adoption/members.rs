//! [`Members`]: an etcd cluster's members, from where each release takes them.
//!
//! From 3.6 on that is the database. etcd 3.4 and 3.5 load the v2 store from the newest `.snap` file and
//! replay the WAL. Their database misses promotions and new URLs, and keeps the old members after a restore.

use std::collections::{BTreeMap, BTreeSet};

use kelson_storage::etcd::wal::Payload;
use kelson_storage::member::MemberRecord;
use serde::Deserialize;
use serde_json::Value;

/// The current and the removed members. Names and client URLs are left out: each member publishes those when
/// it starts, and one that is known by name may not start with an empty log.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Members {
    current: BTreeMap<u64, MemberRecord>,
    removed: BTreeSet<u64>,
}

/// A node of the v2 store, with children of type `C`.
#[derive(Default, Deserialize)]
struct Node<C> {
    #[serde(rename = "Children")]
    children: Option<C>,
}

/// The v2 store. The cluster's settings are below `/0`, and the clients' keys below `/1`.
#[derive(Deserialize)]
struct V2Store {
    #[serde(rename = "Root")]
    root: Node<Roots>,
}

/// serde_json skips the other children of the root without recursion.
#[derive(Default, Deserialize)]
struct Roots {
    #[serde(rename = "0", default)]
    cluster: Value,
}

/// Counts the keys in the JSON of a v2 store, or of a part of it. Directories do not count, because deleting
/// keys leaves them behind, and they hold no data.
///
/// Clients choose how deep the directories are nested, so a recursive parser would refuse the store or
/// overflow its stack. etcd writes JSON without white space, in which only a key has this text: within a
/// string, its quotes would be escaped.
fn count_keys(json: &[u8]) -> usize {
    const KEY: &[u8] = br#""Children":null"#;
    json.windows(KEY.len()).filter(|window| *window == KEY).count()
}

impl Members {
    /// Decodes the JSON of each member; `None` if one is invalid or repeated.
    pub(super) fn of(members: &[Vec<u8>], removed: &[u64]) -> Option<Self> {
        let decode = |json: &Vec<u8>| member_of(&serde_json::from_slice(json).ok()?, None);
        let current = members.iter().map(|json| decode(json).map(|member| (member.id, member)));
        let current: BTreeMap<_, _> = current.collect::<Option<_>>()?;
        let removed = removed.iter().copied().collect();
        (current.len() == members.len()).then_some(Self { current, removed })
    }

    /// Decodes the members in the JSON of a v2 store. Also returns whether clients have keys in it.
    pub(super) fn of_v2_store(json: &[u8]) -> Option<(Self, bool)> {
        let roots = serde_json::from_slice::<V2Store>(json).ok()?.root.children?;
        let directory =
            |name: &str| roots.cluster["Children"][name]["Children"].as_object().into_iter().flatten();
        let mut members = Self::default();
        for (id, node) in directory("members") {
            let id = u64::from_str_radix(id, 16).ok()?;
            let attributes = node["Children"]["raftAttributes"]["Value"].as_str()?;
            members.current.insert(id, member_of(&serde_json::from_str(attributes).ok()?, Some(id))?);
        }
        for (id, _) in directory("removed_members") {
            members.removed.insert(u64::from_str_radix(id, 16).ok()?);
        }
        let settings = count_keys(roots.cluster.to_string().as_bytes());
        Some((members, count_keys(json) > settings))
    }

    /// Applies `change`, unless etcd 3.5 rejects it, which it does only after logging it. Source: its
    /// `ValidateConfigurationChange`. Returns `None` if the change cannot be decoded.
    pub(super) fn apply(&mut self, change: &Payload) -> Option<()> {
        let json = match change {
            Payload::AddMember(json) | Payload::UpdateMember(json) => serde_json::from_slice(json).ok()?,
            Payload::RemoveMember(id) => {
                self.removed.extend(self.current.remove(id).map(|member| member.id));
                return Some(());
            }
            Payload::Request(_) => return Some(()),
        };
        let new = member_of(&json, None)?;
        let mut others = self.current.values().filter(|member| member.id != new.id);
        let is_taken = others.any(|member| member.peer_urls.iter().any(|url| new.peer_urls.contains(url)));
        let has_learner = self.current.values().any(|member| member.is_learner);
        let (is_update, is_promotion) =
            (matches!(change, Payload::UpdateMember(_)), json["isPromote"] == true);
        let is_barred = is_taken || self.removed.contains(&new.id) || new.is_learner && has_learner;
        match self.current.get_mut(&new.id) {
            Some(member) if is_promotion => member.is_learner = false,
            // An update replaces all Raft attributes, so it drops the learner mark there. Raft keeps the
            // role.
            Some(member) if is_update && !is_taken => member.peer_urls = new.peer_urls,
            None if !is_update && !is_promotion && !is_barred => drop(self.current.insert(new.id, new)),
            _ => {}
        }
        Some(())
    }

    /// Whether these members show the effect of `change`.
    pub(super) fn reflect(&self, change: &Payload) -> bool {
        let (json, is_update) = match change {
            Payload::AddMember(json) => (json, false),
            Payload::UpdateMember(json) => (json, true),
            Payload::RemoveMember(id) => return self.removed.contains(id),
            Payload::Request(_) => return false,
        };
        let new = serde_json::from_slice(json).ok().and_then(|json| member_of(&json, None));
        new.is_some_and(|new| match self.current.get(&new.id) {
            Some(member) if is_update => member.peer_urls == new.peer_urls,
            Some(member) => new.is_learner || !member.is_learner,
            None => self.removed.contains(&new.id),
        })
    }

    /// Makes the members that are not among `voters` learners, and the others voters.
    pub(super) fn set_voters(&mut self, voters: &[u64]) {
        for member in self.current.values_mut() {
            member.is_learner = !voters.contains(&member.id);
        }
    }

    /// Returns the current members, ordered by id.
    pub fn list(&self) -> Vec<MemberRecord> {
        self.current.values().cloned().collect()
    }

    /// Returns the sorted ids of the removed members.
    pub(super) fn removed(&self) -> Vec<u64> {
        self.removed.iter().copied().collect()
    }

    /// Returns the sorted ids of the voters.
    pub(super) fn voters(&self) -> Vec<u64> {
        let voters = self.current.values().filter(|member| !member.is_learner);
        voters.map(|member| member.id).collect()
    }
}

/// Decodes a member, whose id is `id` if the JSON has none.
fn member_of(member: &Value, id: Option<u64>) -> Option<MemberRecord> {
    // The entry that promotes a learner has no URLs.
    let urls = member["peerURLs"].as_array().into_iter().flatten();
    Some(MemberRecord {
        id: id.or_else(|| member["id"].as_u64()).filter(|id| *id != 0)?,
        peer_urls: urls.map(|url| url.as_str().map(str::to_owned)).collect::<Option<_>>()?,
        is_learner: member["isLearner"] == true,
        ..MemberRecord::default()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn changes_that_etcd_rejects_have_no_effect() {
        let add = |id, port, rest: &str| {
            Payload::AddMember(format!(r#"{{"id":{id},"peerURLs":["http://h:{port}"]{rest}}}"#).into())
        };
        let update = |id, port| {
            Payload::UpdateMember(format!(r#"{{"id":{id},"peerURLs":["http://h:{port}"]}}"#).into())
        };
        let promote =
            |id| Payload::AddMember(format!(r#"{{"id":{id},"peerURLs":null,"isPromote":true}}"#).into());
        let mut members = Members::default();
        let learner = r#","isLearner":true"#;
        for change in [add(1, 1, ""), add(2, 2, ""), Payload::RemoveMember(2), add(3, 3, learner)] {
            members.apply(&change).unwrap();
        }
        let before = members.clone();
        for rejected in [
            add(2, 2, ""),
            add(4, 1, ""),
            add(3, 9, ""),
            add(4, 4, learner),
            promote(4),
            update(3, 1),
            update(4, 4),
            Payload::RemoveMember(4),
        ] {
            members.apply(&rejected).unwrap();
            assert_eq!(members, before, "{rejected:?}");
        }
        assert_eq!((members.voters(), members.removed()), (vec![1], vec![2]));
        members.apply(&promote(3)).unwrap();
        members.apply(&update(3, 7)).unwrap();
        assert_eq!(members.voters(), [1, 3]);
        assert_eq!(members.list()[1].peer_urls, ["http://h:7"]);
    }

    #[test]
    fn v2_directories_of_any_depth_are_told_from_keys() {
        let has_keys = |depth, innermost: &str| {
            let (open, close) = (r#"{"Children":{"d":"#.repeat(depth), "}}".repeat(depth));
            let settings = r#"{"Children":{"version":{"Value":"3.4.0","Children":null}}}"#;
            let json =
                format!(r#"{{"Root":{{"Children":{{"0":{settings},"1":{open}{innermost}{close}}}}}}}"#);
            Members::of_v2_store(json.as_bytes()).map(|(_, has_keys)| has_keys)
        };
        for depth in [1, 70, 100_000] {
            assert_eq!(has_keys(depth, r#"{"Children":{}}"#), Some(false));
            assert_eq!(has_keys(depth, r#"{"Value":"","Children":null}"#), Some(true));
        }
        let misleading = r#"{"Path":"/1/\"Children\":null","Children":{"\"Children":{"Children":{}}}}"#;
        assert_eq!(has_keys(1, misleading), Some(false));
        assert_eq!(has_keys(1, r#"{"Children":{"#), None);
    }
}
