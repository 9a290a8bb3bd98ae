//! [`PresentUsers`]: the users in the data that a restore replaces, and what the restore keeps of them.
//!
//! A password is often changed because it has leaked, and the applications have only the new one. So a user
//! who exists in both the snapshot and the replaced data keeps the present password. That is right only if
//! the replaced data is the newer of the two:
//!
//! | the replaced data is | example | passwords that differ |
//! |---|---|---|
//! | at least as far as the snapshot, in its revision and in its auth revision | last night's backup | are kept |
//! | an earlier state of the snapshot's own history | a member that lags behind an export | come from the snapshot |
//! | of another cluster, which began empty | a rebuilt cluster whose users were created again | are kept |
//! | none of these | a member that was restored from too old a file | make the restore refuse |
//!
//! All members of a cluster must get the same passwords, although their old data can differ. `kelson cluster
//! restore` therefore reads all hosts, and puts the [newest](PresentUsers::newest) passwords into the
//! snapshot that it sends them. `kelson snapshot restore` sees only one host, so it keeps passwords only for
//! a cluster of one member, and otherwise refuses.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use kelson_storage::auth::Auth;
use kelson_storage::etcd::{Database, Header};
use kelson_storage::revision::LogPosition;
use kelson_storage::store::Store;
use serde::de::Error;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::access::{Access, check_gains, name_list};

/// What a restore says if it cannot read any present users.
pub const OLD_PASSWORDS_WARNING: &str = "Users get the passwords that they had in the snapshot. Repeat any later change of a password afterwards.";

/// The users of a stopped member, and how far its data is. It has no `Debug`, because it holds hashes.
///
/// A host sends it to `kelson cluster restore` of its own or the next release, as JSON.
#[derive(Deserialize, Serialize)]
pub struct PresentUsers {
    #[serde(deserialize_with = "decode_auth", serialize_with = "encode_auth")]
    auth: Auth,
    /// The main revision of the data.
    revision: u64,
    /// `None` for etcd's data, and for restored data on which no member has started.
    history_id: Option<u64>,
    /// Whether that history began without data, so that no password in it can come from an older backup.
    began_empty: bool,
    /// The term and the index of the last log entry in the data.
    position: (u64, u64),
    /// Whether the log was missing or corrupt, so that the data may lack the latest changes.
    is_stale: bool,
}

/// What a restore may do about the users.
#[derive(Clone, Copy)]
pub struct Rules {
    /// Whether all members of the new cluster get the snapshot that this process has changed.
    pub may_keep_passwords: bool,
    /// `--allow-weaker-auth`.
    pub allows_weaker_auth: bool,
}

/// The result of [`PresentUsers::carry_over`].
pub struct CarriedOver {
    /// Whether the snapshot has got other passwords.
    pub has_changed: bool,
    /// Sentences for the operator.
    pub notices: Vec<String>,
}

impl PresentUsers {
    /// Reads the users of a Kelson member, whose log `is_stale` if it was missing or corrupt.
    pub(super) fn of_store(store: &Store, is_stale: bool) -> Self {
        let (reader, LogPosition { term, index }) = (store.reader(), store.applied().unwrap_or_default());
        Self {
            auth: Auth::clone(&reader.auth()),
            revision: reader.revision(),
            history_id: reader.history_id().map(|history| history.id()),
            began_empty: reader.history_id().is_some_and(|history| history.began_empty()),
            position: (term, index),
            is_stale,
        }
    }

    /// Reads the users of an etcd member at `revision`. etcd commits its database at each change of a user,
    /// so its log is not needed.
    pub(super) fn of_etcd(header: &Header, revision: u64) -> Self {
        let LogPosition { term, index } = header.position();
        Self {
            auth: header.auth.clone(),
            revision,
            history_id: None,
            began_empty: false,
            position: (term, index),
            is_stale: false,
        }
    }

    /// Returns the users of the member with the newest data.
    ///
    /// A restore raises the revision, so the highest revision identifies the current history. Within that
    /// history the log position decides, because a former leader can have a higher revision from writes that
    /// were never acknowledged.
    pub fn newest(members: Vec<Self>) -> Option<Self> {
        let history_id = members.iter().max_by_key(|member| member.revision)?.history_id;
        members
            .into_iter()
            .filter(|member| member.history_id == history_id)
            .max_by_key(|member| member.position)
    }

    /// Gives the users of `snapshot` their present passwords where `rules` allow it.
    ///
    /// # Errors
    /// The snapshot would give clients a right or a password that they no longer have, and `rules` do not
    /// allow that. Also those of reading the snapshot.
    pub fn carry_over(&self, snapshot: &mut Database, rules: Rules) -> anyhow::Result<CarriedOver> {
        let (revision, _) = snapshot.newest()?;
        let Header { auth, origin, .. } = snapshot.header();
        let is_same_history = self.history_id == origin.as_ref().and_then(|origin| origin.history_id);
        let is_newer = (self.revision >= revision && self.auth.version() >= auth.version())
            || (self.began_empty && !is_same_history);
        let is_older = is_same_history && self.revision <= revision && self.auth.version() < auth.version();
        // A user whom only a later state has was added, and not deleted.
        let mut gains = match is_older && auth.is_enabled() {
            true => Vec::new(),
            false => Access::of(auth).gains_over(&Access::of(&self.auth)),
        };
        let names = name_list(auth.users_with_other_password(&self.auth));
        let keeps_passwords = !names.is_empty() && is_newer && rules.may_keep_passwords;
        let mut notices = Vec::new();
        if keeps_passwords {
            notices
                .push(format!("These users keep their present passwords, and not the snapshot's: {names}. If an intruder or an earlier restore has \
                 set one of them, change it now; for root, see `kelson reset-root-password`."));
        } else if !names.is_empty() && !is_older {
            let reason = match is_newer {
                true => {
                    "to keep the present ones on several members, see docs/by-hand.md#keep-the-present-passwords"
                }
                false => "it is unknown whether those or the present ones are newer",
            };
            let change = format!("these users get the snapshot's passwords: {names} ({reason})");
            match self.auth.is_enabled() || auth.is_enabled() {
                true => gains.insert(0, change),
                false => notices.push(format!("With this snapshot, {change}.")),
            }
        }
        notices.extend(check_gains(&gains, rules.allows_weaker_auth)?);
        if self.is_stale && auth.is_enabled() {
            notices.push(
                "The log of the old data is incomplete, so repeat any recent change of a password."
                    .to_owned(),
            );
        }
        if keeps_passwords {
            snapshot.take_passwords(&self.auth);
        }
        Ok(CarriedOver { has_changed: keeps_passwords, notices })
    }
}

fn encode_auth<S: Serializer>(auth: &Auth, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_str(&STANDARD.encode(auth.export()))
}

fn decode_auth<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Auth, D::Error> {
    let bytes = STANDARD.decode(String::deserialize(deserializer)?).ok();
    bytes.and_then(|bytes| Auth::decode(&bytes)).ok_or_else(|| D::Error::custom("the users are invalid"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn member(history_id: u64, revision: u64, position: (u64, u64)) -> PresentUsers {
        let json = serde_json::json!({
            "auth": "", "revision": revision, "history_id": history_id, "position": position, "is_stale": false,
            "began_empty": false,
        });
        serde_json::from_value(json).unwrap()
    }

    #[test]
    fn the_newest_member_has_the_newest_log_of_the_current_history() {
        let before_a_restore = member(1, 500, (9, 900));
        let (lagging, former_leader) = (member(2, 7000, (2, 5)), member(2, 7050, (2, 60)));
        let members = vec![before_a_restore, member(2, 7010, (3, 20)), lagging, former_leader];
        assert_eq!(PresentUsers::newest(members).unwrap().position, (3, 20));
        assert!(PresentUsers::newest(Vec::new()).is_none());
    }
}
