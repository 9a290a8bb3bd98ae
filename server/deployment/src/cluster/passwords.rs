//! Gives the snapshot of a restore the users' present passwords.
//!
//! Members reveal no password hashes, so these are read from the hosts' data. That happens once for each
//! restore, after all members have stopped and before any data is replaced. All hosts then get the same
//! changed snapshot, whatever their own data was and whichever release they run.

use std::io::BufWriter;
use std::path::Path;

use anyhow::{Context, anyhow};
use kelson_storage::etcd::write_copy;

use super::desired::binary::Binary;
use super::desired::record::{Record, Restore};
use super::observe::Site;
use super::remote::concurrently;
use super::remote::machine::Remote;
use super::world::Data;
use kelson_commands::backup::snapshot::input::Input;
use kelson_commands::backup::snapshot::users::{OLD_PASSWORDS_WARNING, PresentUsers, Rules};
use kelson_commands::common::progress;

/// Makes `restore` use a snapshot with the passwords of the newest data on `sites`. If any password differs,
/// that is a copy in the cluster directory `root`. Returns lines for the user.
///
/// # Errors
/// Those of [`PresentUsers::carry_over`], of the connections, and of writing the copy. A host whose data is
/// unreadable is no error.
pub(super) fn keep(
    restore: &mut Restore,
    sites: &mut [Site],
    binary: &Binary,
    root: &Path,
    allows_weaker_auth: bool,
) -> anyhow::Result<Vec<String>> {
    let has_data =
        |site: &&mut Site| site.remote.as_ref().is_ok_and(Remote::is_locked) && site.facts.data != Data::None;
    let results = concurrently(sites.iter_mut().filter(has_data), |site| {
        let users = site.on_machine(|remote, member| remote.users(member, binary));
        // After a broken connection, a repeated command must still read that host's passwords.
        if users.is_err() {
            site.on_machine(Remote::check_connection)?;
        }
        anyhow::Ok(users)
    });
    let (mut members, mut lines) = (Vec::new(), Vec::new());
    for result in results {
        match result? {
            Ok(users) => members.push(users),
            Err(cause) => lines.push(format!("warning: cannot read the present passwords on {cause:#}")),
        }
    }
    let Some(present) = PresentUsers::newest(members) else {
        lines.push(OLD_PASSWORDS_WARNING.to_owned());
        return Ok(lines);
    };
    let mut snapshot = Input::open_verified_at(&restore.snapshot).map_err(|cause| anyhow!("{cause}"))?;
    let carried_over =
        present.carry_over(&mut snapshot, Rules { may_keep_passwords: true, allows_weaker_auth })?;
    if carried_over.has_changed {
        let _spinner = progress::spinner("copying the snapshot");
        restore.snapshot =
            Record::keep_snapshot(root, |file| Ok(write_copy(&snapshot, &mut BufWriter::new(file))?))
                .with_context(|| {
                    format!("cannot write the snapshot with the present passwords in {}", root.display())
                })?;
    }
    lines.extend(carried_over.notices);
    Ok(lines)
}
