//! The stored form of [`Auth`]: a protobuf message, whose users and roles are etcd's `authpb.User` and
//! `authpb.Role`.

use bytes::Bytes;
use prost::Message;
use prost::encoding::encoded_len_varint;

use super::table::{Entry, Sums};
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

impl UserRecord {
    fn of(name: &str, user: &User) -> Self {
        Self {
            name: name.to_owned(),
            hash: user.hash.clone().unwrap_or_default().expose().to_vec(),
            roles: user.roles.clone(),
            options: Some(UserOptions { no_password: user.hash.is_none() }),
        }
    }
}

impl RoleRecord {
    fn of(name: &str, role: &Role) -> Self {
        let permission = |held: &Permission| PermissionRecord {
            access: held.access as i32,
            key: held.key.clone(),
            range_end: held.range_end.clone(),
        };
        Self { name: name.to_owned(), permissions: role.permissions.iter().map(permission).collect() }
    }
}

/// Returns the bytes of a field of [`AuthRecord`] that has `length` bytes of content.
fn field_bytes(length: u64) -> u64 {
    1 + encoded_len_varint(length) as u64 + length
}

impl Entry for User {
    fn sums(&self, name: &str) -> Sums {
        let record = UserRecord::of(name, self);
        let content = name.len() + record.hash.len() + self.roles.iter().map(String::len).sum::<usize>();
        let stored = [record.encode_to_vec(), self.valid_from.to_be_bytes().into()].concat();
        Sums {
            record_bytes: field_bytes(record.encoded_len() as u64),
            revision_bytes: encoded_len_varint(self.valid_from) as u64,
            content_bytes: content as u64,
            checksum: crc32fast::hash(&stored).into(),
        }
    }
}

impl Entry for Role {
    fn sums(&self, name: &str) -> Sums {
        let stored = RoleRecord::of(name, self).encode_to_vec();
        let ranges = self.permissions.iter().map(|held| held.key.len() + held.range_end.len());
        Sums {
            record_bytes: field_bytes(stored.len() as u64),
            revision_bytes: 0,
            content_bytes: (name.len() + ranges.sum::<usize>()) as u64,
            checksum: crc32fast::hash(&stored).into(),
        }
    }
}

impl Auth {
    /// The stored form; empty for the state of a new cluster.
    pub(crate) fn encoded(&self) -> &Bytes {
        self.encoded.get_or_init(|| {
            if self.is_initial() {
                return Bytes::new();
            }
            self.to_record().encode_to_vec().into()
        })
    }

    /// Returns the length of the stored form, without producing it.
    pub(super) fn encoded_len(&self) -> usize {
        if self.is_initial() {
            return 0;
        }
        let (users, roles) = (self.users.sums(), self.roles.sums());
        let revisions = if self.users.is_empty() { 0 } else { field_bytes(users.revision_bytes) };
        self.head().encoded_len() + (users.record_bytes + roles.record_bytes + revisions) as usize
    }

    /// Returns numbers that stand for the stored form, without producing it; `None` for the state of a new
    /// cluster.
    pub(crate) fn checksums(&self) -> Option<[u64; 3]> {
        let head = crc32fast::hash(&self.head().encode_to_vec()).into();
        (!self.is_initial()).then(|| [head, self.users.sums().checksum, self.roles.sums().checksum])
    }

    fn is_initial(&self) -> bool {
        self.is_empty() && self.revision == FIRST_REVISION
    }

    /// Returns the stored form without the key of simple tokens, for use outside of the member.
    pub fn export(&self) -> Bytes {
        self.without_token_key().encoded().clone()
    }

    /// Reads the stored form; `None` if it is invalid.
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        Self::from_record(AuthRecord::decode(bytes).ok()?)
    }

    /// Returns the record without users and roles.
    fn head(&self) -> AuthRecord {
        AuthRecord {
            enabled: self.enabled,
            revision: self.revision,
            token_key: self.token_key.as_ref().map(|key| key.expose().to_vec()),
            ..AuthRecord::default()
        }
    }

    /// Returns the record, with users and roles ordered by name.
    pub(crate) fn to_record(&self) -> AuthRecord {
        AuthRecord {
            users: self.users.iter().map(|(name, user)| UserRecord::of(name, user)).collect(),
            roles: self.roles.iter().map(|(name, role)| RoleRecord::of(name, role)).collect(),
            valid_from: self.users.iter().map(|(_, user)| user.valid_from).collect(),
            ..self.head()
        }
    }

    /// Converts a record; `None` if no sequence of changes leads to it. A permission of an unknown type,
    /// which etcd stores and ignores, is dropped.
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
            let valid_from = valid_from.next().unwrap_or(auth.revision);
            let user = User {
                hash: has_password.then(|| Secret::new(&stored.hash)),
                roles: stored.roles,
                valid_from,
                exists_since: 0,
            };
            auth.users.set(stored.name, user);
        }
        for stored in record.roles {
            let known = stored.permissions.into_iter().filter_map(|held| {
                Some(Permission {
                    access: Access::of(held.access)?,
                    key: held.key,
                    range_end: held.range_end,
                })
            });
            auth.roles.set(stored.name, Role::new(known.collect()));
        }
        let fits = |name: &str| (1..=NAME_BYTES_MAX).contains(&name.len());
        let is_valid = auth.revision <= REVISION_MAX
            && auth.user_names().chain(auth.role_names()).all(fits)
            && (!auth.enabled || auth.user(ROOT).is_some_and(|root| root.has_role(ROOT)));
        is_valid.then_some(auth)
    }
}
