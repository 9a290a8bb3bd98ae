//! [`Connection`]: a login to one machine through the system's `ssh`, whose configuration gives ports, keys
//! and jump hosts.
//!
//! One process logs in and stays. All scripts share its connection, and it forwards a local port to the
//! member's client port.

use std::fs::Permissions;
use std::io::IsTerminal;
use std::net::{Ipv4Addr, TcpListener};
use std::os::unix::fs::PermissionsExt;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, bail};
use kelson_shared::config::urls::Url;
use tempfile::TempDir;

use super::session::{Session, remote_command};
use crate::cluster::desired::ClientUrls;
use crate::setup::names::check_login;

/// A machine that does not respond counts as gone after 10 s, or after 20 s once it is connected.
const TIMEOUTS: [&str; 3] = ["ConnectTimeout=10", "ServerAliveInterval=5", "ServerAliveCountMax=4"];

/// Time limit of a non-interactive login.
const LOGIN_TIMEOUT: Duration = Duration::from_secs(60);

/// `ssh` was started, but it could not log in to the host, or `sudo` did not run the script there.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(crate) struct LoginFailed(pub String);

/// An open login.
pub(super) struct Connection {
    target: Target,
    /// The URLs on this machine that lead to those given to [`Self::open`].
    pub tunnels: Option<ClientUrls>,
    master: Session,
}

struct Target {
    user: String,
    address: String,
    /// Holds the socket through which ssh shares the connection.
    sockets: TempDir,
}

/// Whether ssh may ask the user for a passphrase, or to accept a host key. Logins must then happen one at a
/// time.
pub(super) fn may_prompt() -> bool {
    std::io::stdin().is_terminal()
}

/// Returns the user as whom `ssh ADDRESS` would log in. This only reads ssh's configuration.
pub(crate) fn configured_user(address: &str) -> Option<String> {
    let output = Command::new("ssh").args(["-G", "--", address]).output().ok()?;
    let settings = String::from_utf8_lossy(&output.stdout);
    let user = settings.lines().find_map(|line| line.strip_prefix("user "))?;
    check_login(user).is_ok().then(|| user.to_owned())
}

impl Connection {
    /// Logs in, checks that scripts run as root, and forwards a local port to each of `urls`.
    pub(super) fn open(user: &str, address: &str, urls: Option<&ClientUrls>) -> anyhow::Result<Self> {
        // The path of a socket has at most 104 bytes, which $TMPDIR may use up.
        let sockets = tempfile::Builder::new()
            .prefix("kelson-")
            .permissions(Permissions::from_mode(0o700))
            .tempdir_in("/tmp");
        let sockets = sockets.context("cannot create a directory in /tmp")?;
        let target = Target { user: user.to_owned(), address: address.to_owned(), sockets };
        let mut options = vec!["ControlMaster=yes".to_owned(), "ControlPersist=no".to_owned()];
        options.extend((!may_prompt()).then(|| "BatchMode=yes".to_owned()));
        let mut forward = |url: &Url| {
            let free_address =
                TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).and_then(|listener| listener.local_addr());
            let local_address = free_address.context("cannot find a free port")?;
            options.push(format!("LocalForward={local_address} {}", url.authority()));
            Url::parse(&format!("{}://{local_address}", url.scheme().name())).map_err(anyhow::Error::msg)
        };
        let tunnels = match urls {
            Some(urls) => Some(ClientUrls { http: forward(&urls.http)?, grpc: forward(&urls.grpc)? }),
            None => None,
        };
        let login_timeout = if may_prompt() { Duration::MAX } else { LOGIN_TIMEOUT };
        let master = log_in(target.command(&options, &[]), login_timeout)?;
        Ok(Self { target, tunnels, master })
    }

    /// Starts `script`, as [`Session::start`] does. See [`remote_command`] for `operations`.
    pub(super) fn start(
        &mut self,
        script: &str,
        epilogue: &str,
        operations: &[&str],
    ) -> anyhow::Result<Session> {
        if !self.master.is_alive() {
            bail!("the SSH connection has ended");
        }
        let options = ["ControlMaster=no", "BatchMode=yes", "ClearAllForwardings=yes"].map(str::to_owned);
        Session::start(self.target.command(&options, operations), script, epilogue)
    }
}

impl Target {
    fn command(&self, options: &[String], operations: &[&str]) -> Command {
        let mut ssh = Command::new("ssh");
        let socket = format!("ControlPath={}/ssh", self.sockets.path().display());
        for option in options
            .iter()
            .map(String::as_str)
            .chain(TIMEOUTS)
            // ssh refuses a command beside a `RemoteCommand` of the user's configuration.
            .chain([&*socket, "RemoteCommand=none"])
        {
            ssh.args(["-o", option]);
        }
        ssh.args([
            "-T",
            "--",
            &format!("{}@{}", self.user, self.address),
            &remote_command(&self.user, operations),
        ]);
        ssh
    }
}

/// Runs the command `ssh`, and returns the master session once the host has run an empty script as root.
///
/// # Errors
///
/// [`LoginFailed`] if the script did not run within `timeout`. Any other error is a problem of the
/// workstation, such as a missing `ssh` program.
fn log_in(ssh: Command, timeout: Duration) -> anyhow::Result<Session> {
    // The master session only keeps the connection open. Its epilogue discards the heartbeats until the input
    // ends.
    let script = "";
    let epilogue = "exec cat > /dev/null";
    let mut master = Session::start(ssh, script, epilogue)?;
    master.await_end(timeout).map_err(|cause| LoginFailed(format!("{cause:#}")))?;
    master.keep_alive()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Logs in through the local shell command `login`, which stands in for ssh.
    fn log_in_with(login: &str) -> anyhow::Result<Session> {
        let mut shell = Command::new("sh");
        shell.args(["-c", login]);
        log_in(shell, LOGIN_TIMEOUT)
    }

    #[test]
    fn only_a_failure_of_ssh_or_sudo_is_a_failed_login() {
        assert!(log_in_with(&remote_command("root", &[])).is_ok());
        for (cause, status) in [("Permission denied", 255), ("sudo: a password is required", 1)] {
            let result = log_in_with(&format!("echo '{cause}' >&2; exit {status}"));
            let error = result.err().unwrap();
            assert!(error.is::<LoginFailed>());
            assert_eq!(format!("{error:#}"), cause);
        }
        let without_ssh = log_in(Command::new("/nonexistent/ssh"), LOGIN_TIMEOUT);
        assert!(!without_ssh.err().unwrap().is::<LoginFailed>());
    }
}
