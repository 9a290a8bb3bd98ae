//! Reboots a member's machine, and takes it back into the run.

use std::time::Duration;

use anyhow::{anyhow, bail};
use tokio::time::Instant;

use super::observe::Site;
use super::remote::machine::Remote;
use super::remote::pause;
use kelson_commands::common::progress;

/// How long a machine may keep running after the request. Nothing shows the progress of a shutdown.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(10 * 60);
/// How long a machine may take to start its member. A server's firmware alone can take a third of it.
const BOOT_TIMEOUT: Duration = Duration::from_secs(30 * 60);

/// Stops the member of `site`, reboots its machine, logs in as `ssh_user` again, and starts the member. A
/// member whose machine does not reboot is started again.
pub(super) fn carry_out(site: &mut Site, ssh_user: &str) -> anyhow::Result<()> {
    site.note_stop();
    let _spinner = progress::spinner("waiting for the host");
    if let Err(cause) = site.on_machine(Remote::reboot).and_then(|()| log_in_after_boot(site, ssh_user)) {
        return Err(match site.on_machine(Remote::start_member) {
            Ok(()) => anyhow!("{cause:#}. Its member was started again"),
            Err(_) => cause,
        });
    }
    site.on_machine(|remote, _| remote.lock())?;
    site.on_machine(Remote::ensure_started)?;
    // systemd delays the start until the network and the data's volume are ready. That is no exit of the
    // member.
    let deadline = Instant::now() + BOOT_TIMEOUT;
    loop {
        let facts = site.on_machine(|remote, member| remote.facts(member, member))?;
        if facts.is_running || !facts.has_job || Instant::now() > deadline {
            return Ok(());
        }
        pause();
    }
}

/// Gives `site` a new login, once its machine has another boot id. sshd keeps accepting logins for some time
/// after the request, so a login alone proves nothing.
fn log_in_after_boot(site: &mut Site, ssh_user: &str) -> anyhow::Result<()> {
    let member = &site.member;
    let began = Instant::now();
    loop {
        pause();
        let login = Remote::open(ssh_user, &member.address, Some(&member.tunnel_targets));
        match login.and_then(|mut remote| Ok((remote.facts(member, member)?, remote))) {
            Ok((facts, remote)) if facts.boot_id != site.facts.boot_id => {
                site.remote = Ok(remote);
                return Ok(());
            }
            Ok(_) if began.elapsed() > SHUTDOWN_TIMEOUT => {
                bail!("the host of {} did not reboot", member.name)
            }
            Err(cause) if began.elapsed() > BOOT_TIMEOUT => {
                bail!("the host of {} did not come back online: {cause:#}", member.name)
            }
            Ok(_) | Err(_) => {}
        }
    }
}
