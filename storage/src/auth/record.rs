//! The stored form of [`Auth`]: a protobuf message, whose users and roles are etcd's `authpb.User` and `authpb.Role`.

use std::sync::Arc;

use bytes::Bytes;
use prost::Message;

use super::{Access, Auth, FIRST_REVISION, NAME_BYTES_MAX, Permission, ROOT, Role, Secret, User};

/// Largest auth revision that is read. It leaves room to count on.
const REVISION_MAX: u64 = 1 << 62;

/// All of an [`Auth`].
#[derive(Clone, PartialEq, Message)]
#[prost(skip_debug)]
pub(crate) struct AuthRecord {
    #[prost(bool, tag = "1")]
    pub enabled: bool,
    #[prost(uint64, tag = "2")]
    pub revision: u64,
    #[prost(bytes = "vec", optional, tag = "3")]
    pub token_key: Option<Vec<u8>>,
    #[prost(message, repeated, tag = "4")]
    pub users: Vec<UserRecord>,
    #[prost(message, repeated, tag = "5")]
    pub roles: Vec<RoleRecord>,
    /// [`User::valid_from`] of each user in turn. If it is missing, it is `revision`.
    #[prost(uint64, repeated, tag = "6")]
    pub valid_from: Vec<u64>,
}

/// etcd's `authpb.User`.
#[derive(Clone, PartialEq, Message)]
#[prost(skip_debug)]
pub(crate) struct UserRecord {
    #[prost(string, tag = "1")]
    pub name: String,
    #[prost(bytes = "vec", tag = "2")]
    hash: Vec<u8>,
    #[prost(string, repeated, tag = "3")]
    roles: Vec<String>,
    #[prost(message, optional, tag = "4")]
    options: Option<UserOptions>,
}

/// etcd's `authpb.UserAddOptions`.
#[derive(Clone, PartialEq, Message)]
struct UserOptions {
    #[prost(bool, tag = "1")]
    no_password: bool,
}

/// etcd's `authpb.Role`.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct RoleRecord {
    #[prost(string, tag = "1")]
    pub name: String,
    #[prost(message, repeated, tag = "2")]
    permissions: Vec<PermissionRecord>,
}

/// etcd's `authpb.Permission`.
#[derive(Clone, PartialEq, Message)]
struct PermissionRecord {
    #[prost(int32, tag = "1")]
    access: i32,
    #[prost(bytes = "vec", tag = "2")]
    key: Vec<u8>,
    #[prost(bytes = "vec", tag = "3")]
    range_end: Vec<u8>,
}

impl Auth {
    /// The stored form; empty for the state of a new cluster.
    pub(crate) fn encoded(&self) -> &Bytes {
        &self.encoded
    }

    /// Reads what [`Auth::encoded`] returned.
    pub(crate) fn decode(bytes: &[u8]) -> Option<Self> {
        Self::from_record(AuthRecord::decode(bytes).ok()?)
    }

    /// Brings the stored form up to date with the other fields.
    pub(super) fn seal(&mut self) {
        self.encoded = if self.is_empty() && self.revision == FIRST_REVISION {
            Bytes::new()
        } else {
            self.to_record().encode_to_vec().into()
        };
    }

    /// Returns the record, with users and roles ordered by name.
    pub(crate) fn to_record(&self) -> AuthRecord {
        let user = |(name, user): (&String, &Arc<User>)| UserRecord {
            name: name.clone(),
            hash: user.hash.clone().unwrap_or_default().expose().to_vec(),
            roles: user.roles.clone(),
            options: Some(UserOptions {
                no_password: user.hash.is_none(),
            }),
        };
        let permission = |held: &Permission| PermissionRecord {
            access: held.access as i32,
            key: held.key.clone(),
            range_end: held.range_end.clone(),
        };
        let role = |(name, role): (&String, &Arc<Role>)| RoleRecord {
            name: name.clone(),
            permissions: role.permissions.iter().map(permission).collect(),
        };
        AuthRecord {
            enabled: self.enabled,
            revision: self.revision,
            token_key: self.token_key.as_ref().map(|key| key.expose().to_vec()),
            users: self.users.iter().map(user).collect(),
            roles: self.roles.iter().map(role).collect(),
            valid_from: self.users.values().map(|user| user.valid_from).collect(),
        }
    }

    /// Converts a record; `None` if no sequence of changes leads to it. A permission of an unknown type, which etcd
    /// stores and ignores, is dropped.
    pub(crate) fn from_record(record: AuthRecord) -> Option<Self> {
        let mut auth = Self {
            enabled: record.enabled,
            revision: record.revision.max(FIRST_REVISION),
            token_key: record.token_key.as_deref().map(Secret::new),
            ..Self::default()
        };
        let mut valid_from = record.valid_from.into_iter();
        for mut stored in record.users {
            stored.roles.sort_unstable();
            stored.roles.dedup();
            let has_password = stored.options.is_none_or(|options| !options.no_password);
            let user = User {
                hash: has_password.then(|| Secret::new(&stored.hash)),
                roles: stored.roles,
                valid_from: valid_from.next().unwrap_or(auth.revision),
            };
            auth.users.insert(stored.name, Arc::new(user));
        }
        for stored in record.roles {
            let known = stored.permissions.into_iter().filter_map(|held| {
                Some(Permission {
                    access: Access::of(held.access)?,
                    key: held.key,
                    range_end: held.range_end,
                })
            });
            auth.roles
                .insert(stored.name, Arc::new(Role::new(known.collect())));
        }
        auth.seal();
        let fits = |name: &str| (1..=NAME_BYTES_MAX).contains(&name.len());
        let is_valid = auth.revision <= REVISION_MAX
            && auth.user_names().chain(auth.role_names()).all(fits)
            && (!auth.enabled || auth.user(ROOT).is_some_and(|root| root.has_role(ROOT)));
        is_valid.then_some(auth)
    }
}
