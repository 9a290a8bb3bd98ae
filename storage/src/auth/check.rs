//! Permission decisions. They are pure functions of an [`Auth`], so apply and reads share them.

use super::coverage::{Coverage, Right};
use super::{Actor, Auth, ROOT, User};
use crate::command::{DeleteRange, Put, Txn, TxnOp};
use crate::error::{Denied, Rejected};

/// What one caller may do with keys.
#[derive(Clone, Copy, Debug)]
pub struct Rights<'a>(Option<(&'a Auth, &'a str, &'a User)>);

/// Decides whether the caller may attach a key to the lease with this id.
type LeaseCheck<'a> = dyn FnMut(i64) -> Result<(), Rejected> + 'a;

impl Auth {
    /// Requires credentials, of any user name.
    pub fn check_identified(&self, actor: Option<&Actor>) -> Result<(), Rejected> {
        match actor {
            None if self.enabled => Err(Denied::UserEmpty.into()),
            _ => Ok(()),
        }
    }

    /// Requires the root role.
    pub fn check_root(&self, actor: Option<&Actor>) -> Result<(), Rejected> {
        let rights = self.rights_or(actor, Denied::UserNotFound)?;
        permit(rights.is_unlimited())
    }

    /// Returns what `actor` may do with keys. Rejected without valid credentials of an existing user.
    pub fn rights(&self, actor: Option<&Actor>) -> Result<Rights<'_>, Rejected> {
        self.rights_or(actor, Denied::Permission)
    }

    fn rights_or(&self, actor: Option<&Actor>, unknown: Denied) -> Result<Rights<'_>, Rejected> {
        if !self.enabled {
            return Ok(Rights(None));
        }
        let actor = actor.ok_or(Denied::UserEmpty)?;
        let (name, user) = self.users.get_named(&actor.name).ok_or(unknown)?;
        if actor.revision < user.valid_from {
            return Err(Denied::OldRevision.into());
        }
        Ok(Rights((!user.has_role(ROOT)).then_some((self, name, user))))
    }
}

impl Rights<'_> {
    /// Whether everything is allowed, because auth is disabled or the caller has the root role.
    pub fn is_unlimited(self) -> bool {
        self.0.is_none()
    }

    /// Requires READ on the keys that `key` and `range_end` select.
    pub fn read(self, key: &[u8], range_end: &[u8]) -> Result<(), Rejected> {
        Checks::of(self).read(key, range_end)
    }

    /// Requires WRITE on the keys that `key` and `range_end` select.
    pub fn write(self, key: &[u8], range_end: &[u8]) -> Result<(), Rejected> {
        Checks::of(self).write(key, range_end)
    }

    /// Requires READ on each of `keys`.
    pub fn read_each(self, mut keys: impl Iterator<Item = impl AsRef<[u8]>>) -> Result<(), Rejected> {
        let mut checks = Checks::of(self);
        keys.try_for_each(|key| checks.read(key.as_ref(), &[]))
    }

    /// Requires WRITE on each of `keys`.
    pub(crate) fn write_each(self, mut keys: impl Iterator<Item = impl AsRef<[u8]>>) -> Result<(), Rejected> {
        let mut checks = Checks::of(self);
        keys.try_for_each(|key| checks.write(key.as_ref(), &[]))
    }

    /// Requires what a put needs. `lease` is asked about its lease, if it has one.
    pub fn put(self, put: &Put, lease: &mut LeaseCheck<'_>) -> Result<(), Rejected> {
        Checks::of(self).put(put, lease)
    }

    /// Requires what a deletion needs.
    pub fn delete(self, delete: &DeleteRange) -> Result<(), Rejected> {
        Checks::of(self).delete(delete)
    }

    /// Requires what every comparison and operation of `txn` needs, in both branches and at any depth.
    pub fn txn(self, txn: &Txn, lease: &mut LeaseCheck<'_>) -> Result<(), Rejected> {
        Checks::of(self).txn(txn, lease)
    }
}

/// The checks of one request, which share what they have learned about the caller's roles. Both fields are
/// `None` for a caller who may do everything.
struct Checks<'a> {
    readable: Option<Coverage<'a>>,
    writable: Option<Coverage<'a>>,
}

impl<'a> Checks<'a> {
    fn of(Rights(limited): Rights<'a>) -> Self {
        Self {
            readable: limited.map(|(auth, name, user)| Coverage::new(auth, name, user, Right::Read)),
            writable: limited.map(|(auth, name, user)| Coverage::new(auth, name, user, Right::Write)),
        }
    }

    fn read(&mut self, key: &[u8], range_end: &[u8]) -> Result<(), Rejected> {
        permit((self.readable.as_mut()).is_none_or(|readable| readable.includes(key, range_end)))
    }

    fn write(&mut self, key: &[u8], range_end: &[u8]) -> Result<(), Rejected> {
        permit((self.writable.as_mut()).is_none_or(|writable| writable.includes(key, range_end)))
    }

    fn put(&mut self, put: &Put, lease: &mut LeaseCheck<'_>) -> Result<(), Rejected> {
        self.write(&put.key, &[])?;
        if put.prev_kv {
            self.read(&put.key, &[])?;
        }
        if put.lease == 0 { Ok(()) } else { lease(put.lease) }
    }

    fn delete(&mut self, delete: &DeleteRange) -> Result<(), Rejected> {
        if delete.prev_kv {
            self.read(&delete.key, &delete.range_end)?;
        }
        self.write(&delete.key, &delete.range_end)
    }

    fn txn(&mut self, txn: &Txn, lease: &mut LeaseCheck<'_>) -> Result<(), Rejected> {
        for compare in &txn.compares {
            self.read(&compare.key, &compare.range_end)?;
        }
        txn.success.iter().chain(&txn.failure).try_for_each(|op| match op {
            TxnOp::Range(range) => self.read(&range.key, &range.range_end),
            TxnOp::Put(put) => self.put(put, lease),
            TxnOp::DeleteRange(delete) => self.delete(delete),
            TxnOp::Txn(nested) => self.txn(nested, lease),
        })
    }
}

fn permit(is_allowed: bool) -> Result<(), Rejected> {
    if is_allowed { Ok(()) } else { Err(Denied::Permission.into()) }
}
