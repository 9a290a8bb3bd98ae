//! `kelson reset-root-password`: leaves a [`RootReset`] in a stopped member's directory. The reset also works
//! for a root user that had no password. It changes neither the log nor the database, because a member whose
//! state differs from its peers' stops.

use std::io::{self, IsTerminal, Write};
use std::path::Path;
use std::sync::Arc;

use anyhow::bail;
use clap::Args;
use kelson_shared::base::secret;
use kelson_shared::data::owner::follow_member;
use kelson_shared::data::root_reset::{RootReset, give_to_member};
use kelson_shared::rpc::password_hash::hash_password;
use kelson_storage::auth::ROOT;
use kelson_storage::disk::os::RealDisk;
use kelson_storage::disk::{Disk, DiskFile};

use super::{Member, MemberFlags};
use crate::common::output::CommandError;
use crate::common::prompt::read_password;

/// Set a new password for the user root through one stopped member.
///
/// The password is read from standard input. It takes effect in the whole cluster when that member is started
/// again.
///
/// To withdraw the request before that start, delete the file member/root-reset.
#[derive(Args)]
pub struct ResetRoot {
    #[command(flatten)]
    member: MemberFlags,
    /// Cost of the password hash, from 4 to 31.
    #[arg(long, value_name = "N", default_value = "10", value_parser = bcrypt_cost)]
    bcrypt_cost: u32,
}

/// Reads the new password and writes the request.
pub fn run(arguments: &ResetRoot, output: &mut dyn Write) -> Result<(), CommandError> {
    let member = Member::open(&arguments.member)?;
    follow_member(&member.data_dir);
    let _lock = lock(&member.data_dir)?;
    let store = member.log.replay_all(member.disk.clone(), &member.database)?;
    let auth = store.reader().auth();
    let refuse = |cause: &str| Err(CommandError::Failed(cause.to_owned()));
    let Some(root) = auth.user(ROOT).filter(|_| auth.is_enabled()) else {
        return refuse(
            "auth is not enabled in this member's data; start it and use `kelson user passwd root`",
        );
    };
    let hash = hash_password(&new_password()?, arguments.bcrypt_cost)
        .map_err(|error| CommandError::Failed(error.to_string()))?;
    let ids = member.identity;
    let request = RootReset::new(ids.cluster_id, ids.member_id, root.valid_from, &hash);
    request.write(&member.data_dir).map_err(|error| {
        let path = RootReset::path(&member.data_dir);
        CommandError::Failed(format!("cannot write {}: {error}", path.display()))
    })?;
    writeln!(
        output,
        "Start member {:x} with this release to set the password. It then logs \"reset the root password\".",
        ids.member_id
    )?;
    Ok(())
}

fn bcrypt_cost(text: &str) -> Result<u32, &'static str> {
    text.parse().ok().filter(|cost| (4..=31).contains(cost)).ok_or("not a number from 4 to 31")
}

/// Takes the lock that a running member holds. The lock of its WAL is not enough, because a member opens that
/// later.
fn lock(data_dir: &Path) -> Result<Arc<dyn DiskFile>, CommandError> {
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
        CommandError::Failed(match error.kind() {
            io::ErrorKind::WouldBlock => format!("{} is in use; stop the member first", data_dir.display()),
            _ => format!("cannot lock {}: {error}", path.display()),
        })
    })
}

/// Reads the password from standard input; twice from a terminal, which does not show it.
fn new_password() -> anyhow::Result<String> {
    let password = read_password("New password of root: ")?;
    if secret::bare(&password).is_empty() {
        bail!("the password on standard input is empty");
    }
    if io::stdin().is_terminal() && read_password("Repeat the password: ")? != password {
        bail!("the passwords differ");
    }
    Ok(secret::bare(&password).to_owned())
}
