//! `kelson reset-root-password`: leaves a [`RootReset`] in a stopped member's directory. It changes neither the log nor
//! the database, because a member whose state differs from its peers' stops.

use std::io::{self, IsTerminal, Write};
use std::path::Path;
use std::sync::Arc;

use kelson_storage::auth::ROOT;
use kelson_storage::disk::os::RealDisk;
use kelson_storage::disk::{Disk, DiskFile};
use kelson_storage::feature_level::FeatureLevel;

use super::{Flags, Member, ToolError};
use crate::cli::prompt::read_password;
use crate::config::auth::AuthSettings;
use crate::security::auth::hash_password;
use crate::security::auth::root_reset::{RootReset, give_to_member};

pub(super) const USAGE: &str = "Usage: kelson reset-root-password --data-dir D [flags]
  Set a new password for the user root through one stopped member. The password is read from standard input. It
  takes effect in the whole cluster when that member is started again.

  --data-dir ''       Data directory of the member.
  --wal-dir ''        WAL directory, if it is outside the data directory.
  --bcrypt-cost '10'  Cost of the password hash, from 4 to 31.
  --encryption-key-file '', --encryption-key-command ''
                      Keys of an encrypted member, as for the server.
";

/// Reads the new password and writes the request.
pub(super) fn request(flags: &Flags, member: &Member, output: &mut dyn Write) -> Result<(), ToolError> {
    let _lock = lock(&flags.data_dir)?;
    let store = member.log.replay_all(member.disk.clone(), &member.database)?;
    let (auth, level) = store.reader().auth_and_level();
    let refuse = |cause: &str| Err(ToolError::Data(cause.to_owned()));
    let Some(root) = auth.user(ROOT).filter(|_| auth.is_enabled()) else {
        return refuse(
            "auth is not enabled in this member's data; start it and use `etcdctl user passwd root`",
        );
    };
    if root.hash.is_none() && level < FeatureLevel::Three {
        return refuse(
            "root has no password, and giving it one needs feature level 3; upgrade all members and cancel any downgrade, \
             which a client certificate with the common name root may do",
        );
    }
    let cost = flags.bcrypt_cost.unwrap_or(AuthSettings::default().bcrypt_cost);
    let hash = hash_password(&new_password()?, cost).map_err(|error| ToolError::Data(error.to_string()))?;
    let ids = member.identity;
    let request = RootReset::new(ids.cluster_id, ids.member_id, root.valid_from, &hash);
    request.write(&flags.data_dir).map_err(|error| {
        let path = RootReset::path(&flags.data_dir);
        ToolError::Data(format!("cannot write {}: {error}", path.display()))
    })?;
    writeln!(
        output,
        "Start member {:x} with this release to set the password. It then logs \"reset the root password\".",
        ids.member_id
    )?;
    Ok(())
}

/// Takes the lock that a running member holds. The lock of its WAL is not enough, because a member opens that later.
fn lock(data_dir: &Path) -> Result<Arc<dyn DiskFile>, ToolError> {
    let path = data_dir.join("member").join("lock");
    let locked = || {
        let is_new = !path.try_exists()?;
        let file = RealDisk::new().open(&path, true)?;
        file.try_lock()?;
        if is_new {
            give_to_member(data_dir, &path)?;
        }
        Ok(file)
    };
    locked().map_err(|error: io::Error| {
        ToolError::Data(match error.kind() {
            io::ErrorKind::WouldBlock => format!("{} is in use; stop the member first", data_dir.display()),
            _ => format!("cannot lock {}: {error}", path.display()),
        })
    })
}

/// Reads the password from standard input; twice from a terminal, which does not show it.
fn new_password() -> Result<String, ToolError> {
    let read = |prompt| {
        read_password(prompt).map_err(|error| ToolError::Data(format!("cannot read the password: {error}")))
    };
    let password = read("New password of root: ")?;
    if password.is_empty() {
        return Err(ToolError::Data(
            "the password on standard input is empty".to_owned(),
        ));
    }
    if io::stdin().is_terminal() && read("Repeat the password: ")? != password {
        return Err(ToolError::Data("the passwords differ".to_owned()));
    }
    Ok(password)
}
