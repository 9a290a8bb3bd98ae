//! [`Access`]: who may do what, in a snapshot or in a cluster. A restore brings the snapshot's users
//! and roles back, which can undo a deliberate restriction.

use std::collections::BTreeMap;

use anyhow::bail;
use kelson_proto::etcdserverpb as pb;
use kelson_shared::base::key_text::bounded;
use kelson_shared::rpc::client::Client;
use kelson_storage::auth::{Auth, ROOT};
use tonic::Status;

/// The gain of a snapshot without auth over a cluster with auth.
pub const AUTH_TURNED_OFF: &str = "auth is TURNED OFF, so every client that can connect gets full access";

/// Most users or differences that a message lists.
const LISTED_MAX: usize = 20;

/// The numbers of the kinds of permission in etcd's API.
const KINDS: [(i32, &str); 2] = [(0, "read"), (1, "write")];
const READ_WRITE: i32 = 2;

/// One permission, as etcd's API has it.
#[derive(Clone)]
struct Grant {
    kind: i32,
    key: Vec<u8>,
    range_end: Vec<u8>,
}

impl Grant {
    fn allows(&self, kind: i32) -> bool {
        self.kind == kind || self.kind == READ_WRITE
    }

    /// Returns the first key after those of the permission, if there is one.
    fn end(&self) -> Option<Vec<u8>> {
        match self.range_end[..] {
            [] => Some([&self.key[..], &[0]].concat()),
            [0] => None,
            _ => Some(self.range_end.clone()),
        }
    }

    /// Whether `grants` together allow `kind` on all keys of this permission.
    fn is_within(&self, grants: &[Self], kind: i32) -> bool {
        let mut grants: Vec<_> = grants.iter().filter(|grant| grant.allows(kind)).collect();
        grants.sort_by_key(|grant| &grant.key);
        let mut first_uncovered = self.key.clone();
        for grant in grants {
            match grant.end() {
                _ if grant.key > first_uncovered => break,
                None => return true,
                Some(end) => first_uncovered = first_uncovered.max(end),
            }
        }
        self.end().is_some_and(|end| end <= first_uncovered)
    }

    fn keys(&self) -> String {
        match self.range_end[..] {
            [] => bounded(&self.key),
            [0] => format!("the keys from {} on", bounded(&self.key)),
            _ => format!("[{}, {})", bounded(&self.key), bounded(&self.range_end)),
        }
    }
}

#[derive(Clone, Default)]
struct Rights {
    is_root: bool,
    grants: Vec<Grant>,
}

/// The users and their rights.
#[derive(Clone, Default)]
pub struct Access {
    is_enabled: bool,
    users: BTreeMap<String, Rights>,
}

impl Access {
    /// Returns the access that `auth` grants.
    pub fn of(auth: &Auth) -> Self {
        let rights = |name: &str| {
            let roles = auth.user(name).map_or(&[][..], |user| &user.roles);
            let permissions =
                roles.iter().filter_map(|role| auth.role(role)).flat_map(|role| role.permissions());
            let grants = permissions.map(|permission| Grant {
                kind: permission.access as i32,
                key: permission.key.clone(),
                range_end: permission.range_end.clone(),
            });
            Rights { is_root: roles.iter().any(|role| role == ROOT), grants: grants.collect() }
        };
        Self {
            is_enabled: auth.is_enabled(),
            users: auth.user_names().map(|name| (name.to_owned(), rights(name))).collect(),
        }
    }

    /// Asks a member that has auth enabled for its users and roles.
    pub async fn of_member(client: &Client) -> Result<Self, Status> {
        let mut auth = client.auth();
        let mut roles = BTreeMap::new();
        for role in client.call(auth.role_list(client.request(pb::AuthRoleListRequest {}))).await?.roles {
            let request = client.request(pb::AuthRoleGetRequest { role: role.clone() });
            let grants =
                client.call(auth.role_get(request)).await?.perm.into_iter().map(|permission| Grant {
                    kind: permission.perm_type,
                    key: permission.key.to_vec(),
                    range_end: permission.range_end.to_vec(),
                });
            roles.insert(role, grants.collect::<Vec<_>>());
        }
        let mut users = BTreeMap::new();
        for name in client.call(auth.user_list(client.request(pb::AuthUserListRequest {}))).await?.users {
            let request = client.request(pb::AuthUserGetRequest { name: name.clone() });
            let own_roles = client.call(auth.user_get(request)).await?.roles;
            let rights = Rights {
                is_root: own_roles.iter().any(|role| role == ROOT),
                grants: own_roles.iter().filter_map(|role| roles.get(role)).flatten().cloned().collect(),
            };
            users.insert(name, rights);
        }
        Ok(Self { is_enabled: true, users })
    }

    /// Whether requests need credentials.
    pub fn is_enabled(&self) -> bool {
        self.is_enabled
    }

    /// Returns the names of the users, as a list for a message.
    pub fn user_list(&self) -> String {
        name_list(self.users.keys().map(String::as_str))
    }

    /// Describes what clients may do with this access, and may not do with the `present` one.
    pub fn gains_over(&self, present: &Self) -> Vec<String> {
        if !present.is_enabled {
            return Vec::new();
        } else if !self.is_enabled {
            return vec![AUTH_TURNED_OFF.to_owned()];
        }
        let mut gains = Vec::new();
        for (name, rights) in &self.users {
            let shown = bounded(name);
            match present.users.get(name) {
                None => gains.push(format!("the deleted user {shown} returns")),
                Some(now) if now.is_root => {}
                Some(_) if rights.is_root => gains.push(format!("{shown} gets the role root")),
                Some(now) => {
                    for (grant, (kind, verb)) in
                        rights.grants.iter().flat_map(|grant| KINDS.map(|kind| (grant, kind)))
                    {
                        if grant.allows(kind) && !grant.is_within(&now.grants, kind) {
                            gains.push(format!("{shown} may {verb} {}", grant.keys()));
                        }
                    }
                }
            }
        }
        gains
    }
}

/// Refuses a snapshot that gives clients the `gains`, unless that `is_allowed`. Returns a warning about them,
/// if there are any.
pub fn check_gains(gains: &[String], is_allowed: bool) -> anyhow::Result<Option<String>> {
    let list = listed(gains, "; ");
    if !gains.is_empty() && !is_allowed {
        bail!(
            "with this snapshot, {list}. To restore it anyway, add --allow-weaker-auth, and repeat the restrictions \
             before clients can connect"
        );
    }
    Ok((!gains.is_empty()).then(|| format!("With this snapshot, {list}.")))
}

/// Returns the `names` of users as a list for a message.
pub(super) fn name_list<'a>(names: impl Iterator<Item = &'a str>) -> String {
    listed(&names.map(bounded).collect::<Vec<_>>(), ", ")
}

fn listed(items: &[String], separator: &str) -> String {
    let (shown, rest) = items.split_at(items.len().min(LISTED_MAX));
    let rest = (!rest.is_empty()).then(|| format!("{} more", rest.len()));
    shown.iter().cloned().chain(rest).collect::<Vec<_>>().join(separator)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the user `app`, with grants such as `2 a c` for reading and writing from `a` to `c`.
    fn app(grants: &[&str]) -> Access {
        let grant = |text: &&str| {
            let words: Vec<_> = text.split(' ').collect();
            Grant { kind: words[0].parse().unwrap(), key: words[1].into(), range_end: words[2].into() }
        };
        let rights = Rights {
            is_root: grants == [ROOT],
            grants: grants.iter().filter(|text| **text != ROOT).map(grant).collect(),
        };
        Access { is_enabled: true, users: [("app".to_owned(), rights)].into() }
    }

    #[test]
    fn only_a_right_that_the_cluster_denies_is_a_gain() {
        for (backup, present, expected) in [
            (&["2 a c"][..], &["2 a c"][..], ""),
            (&["0 a c"], &["2 b d", "0 a b"], ""),
            (&["2 b "], &["2 a \0"], ""),
            (&["2 a c"], &[ROOT], ""),
            (&[], &["2 a c"], ""),
            (&["2 a c"], &["0 a c"], "app may write [a, c)"),
            (&["0 a d"], &["0 a b", "0 c d"], "app may read [a, d)"),
            (&["0 a \0"], &["0 a z"], "app may read the keys from a on"),
            (&["0 a b"], &["0 a "], "app may read [a, b)"),
            (&[ROOT], &["2 \0 \0"], "app gets the role root"),
        ] {
            assert_eq!(app(backup).gains_over(&app(present)).join("; "), expected);
        }
        let nobody = Access { is_enabled: true, ..Access::default() };
        assert_eq!(app(&[]).gains_over(&nobody), ["the deleted user app returns"]);
        assert!(nobody.gains_over(&app(&[ROOT])).is_empty());
        assert_eq!(Access::default().gains_over(&nobody), [AUTH_TURNED_OFF]);
        assert!(app(&[ROOT]).gains_over(&Access::default()).is_empty());
    }
}
