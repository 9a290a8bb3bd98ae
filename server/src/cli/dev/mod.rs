//! `kelson dev`: runs a throwaway cluster in this process until it is interrupted, and then deletes its data.
//!
//! In a terminal, the user can also stop and start single members. [`terminal`] reads those commands, and
//! [`console`] carries them out.
//!
//! SIGKILL leaves the data directory behind. With `--from`, that is encrypted with a key that only this
//! process has.

mod console;
mod terminal;

use std::error::Error;
use std::fmt::Write as _;
use std::io::Write;
use std::net::IpAddr;
use std::time::Duration;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use clap::Args;
use clap::builder::{PossibleValuesParser, TypedValueParser};
use kelson_commands::backup::snapshot::throwaway::{Backup, BackupFlags};
use kelson_commands::common::output::{CommandError, print};
use kelson_commands::common::values::{Sourced, WithSource, decimal, port};
use kelson_member::logging;
use kelson_shared::base::descriptors;
use kelson_shared::base::runtime::Runtime;
use kelson_shared::base::signals::Signals;
use kelson_shared::config::{Config, LogFormat, LogLevel, LogSettings};
use kelson_storage::encoding::KEY_BYTES;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::mpsc;

use self::console::Console;
use crate::embed::{self, Builder, Cluster};

/// Start a throwaway cluster on this machine.
///
/// Ctrl-C stops it and deletes its data.
///
/// In a terminal, type `stop NAME` or `start NAME` to stop a member as if it had crashed, or to start it
/// again.
///
/// With --from, one member serves a snapshot or a past moment of an archive. Its files are encrypted with a
/// key that is never stored. On a loopback address auth is turned off, so every user of this machine can read
/// the keys.
///
/// Every member gets the flags after --, such as --quota-backend-bytes=1000000. ETCD_* variables are not
/// read.
///
/// The members share one process, and do not fsync. In a container, pass --listen 0.0.0.0 and publish each
/// port under the same number, because the members tell clients to connect to 127.0.0.1.
#[derive(Args)]
#[command(override_usage = "kelson dev [flags] [-- SERVER FLAGS]")]
pub(super) struct Dev {
    /// Number of members, from 1 to 9.
    #[arg(long, value_name = "N", default_value = "1", value_parser = WithSource(decimal::<usize>))]
    members: Sourced<usize>,
    /// Prefer the first member as the leader, and make the last one a witness. It implies --members=3 or
    /// more.
    #[arg(long)]
    witness: bool,
    /// Number of read replicas, in addition to --members. Both together are at most 9.
    #[arg(long, value_name = "N", default_value = "0", value_parser = decimal::<usize>)]
    replicas: usize,
    /// Client port of the first member; the others follow it. By default, free ports.
    #[arg(long, value_name = "N", value_parser = port)]
    port: Option<u16>,
    /// IP address for clients; 0.0.0.0 lets a container publish the ports. No credentials are asked for.
    #[arg(long, default_value = "127.0.0.1", value_name = "ADDRESS")]
    listen: IpAddr,
    /// The least important lines that are logged.
    #[arg(long, value_name = "LEVEL", default_value = "error", value_parser = log_level())]
    log_level: LogLevel,
    #[command(flatten)]
    backup: BackupFlags,
    #[arg(last = true)]
    server_flags: Vec<String>,
}

/// The variable through which a member with a backup gets its encryption key.
const KEY_VARIABLE: &str = "KELSON_DEV_KEY";

/// How often to check whether any member still runs.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);

fn log_level() -> impl TypedValueParser<Value = LogLevel> {
    PossibleValuesParser::new(["debug", "info", "warn", "error"]).map(|name| match name.as_str() {
        "debug" => LogLevel::Debug,
        "info" => LogLevel::Info,
        "warn" => LogLevel::Warn,
        _ => LogLevel::Error,
    })
}

pub(super) fn run(arguments: &Dev, output: &mut dyn Write) -> Result<(), CommandError> {
    let Dev { witness, replicas, log_level, .. } = *arguments;
    let members = if witness && arguments.members.is_default() { 3 } else { arguments.members.value };
    let builder = arguments.server_flags.iter().fold(Cluster::builder(), Builder::flag);
    let mut builder = builder.members(members).listen(arguments.listen);
    if let Some(port) = arguments.port {
        builder = builder.first_client_port(port);
    }
    if witness {
        builder = builder.with_witness();
    }
    if arguments.backup.is_given() {
        if members + replicas > 1 {
            return Err(CommandError::syntax(
                "--from starts one member, so it excludes --members, --witness and --replicas",
            ));
        }
        // SAFETY: the process has no other thread yet.
        unsafe { std::env::set_var(KEY_VARIABLE, BASE64_STANDARD.encode(rand::random::<[u8; KEY_BYTES]>())) };
        builder = builder.flag(format!(r#"--encryption-key-command=echo "${KEY_VARIABLE}""#));
    }
    let backup = arguments.backup.open(output)?;
    output.flush()?;
    serve(builder, backup, log_level, witness, replicas).map_err(|error| match error.downcast_ref() {
        Some(embed::Error::Invalid(cause)) => CommandError::syntax(cause),
        _ => CommandError::Failed(error.to_string()),
    })
}

fn serve(
    builder: Builder,
    backup: Option<Backup>,
    level: LogLevel,
    has_witness: bool,
    replicas: usize,
) -> Result<(), Box<dyn Error>> {
    logging::start(&LogSettings { level, format: LogFormat::Console, ..LogSettings::default() }, None)?;
    descriptors::start(0);
    Runtime::new()?.block_on(async {
        // Before the directory exists, so that no signal can leave it behind. A closed terminal sends SIGHUP.
        let mut signals = Signals::listen()?;
        let mut hangup = signal(SignalKind::hangup())?;
        let mut cluster = match backup {
            Some(backup) => start_on(builder, &backup).await?,
            None => builder.start_with_replicas(replicas).await?,
        };
        // The cluster is useful even if the output fails, as it does once the terminal is closed.
        let _ = print(&banner(&cluster, has_witness, replicas));
        let lines = terminal::lines()?;
        if terminal::is_in_foreground() {
            let _ = print(&format!("\n{}\n", console::HINT));
        }
        tokio::select! {
            _ = signals.next() => {}
            _ = hangup.recv() => {}
            () = follow_commands(&mut cluster, lines) => {}
        }
        let directory = cluster.directory().to_owned();
        cluster.stop()?;
        let _ = print(&format!("\nStopped, and deleted {}.\n", directory.display()));
        Ok(())
    })
}

/// Starts the member of `builder` on the data of `backup`.
async fn start_on(builder: Builder, backup: &Backup) -> Result<Cluster, embed::Error> {
    let restore =
        |config: &Config| backup.restore(config).map_err(|error| embed::Error::Member(error.to_string()));
    let cluster = builder.start_prepared(&restore)?;
    if backup.has_auth() && cluster.listens_on().is_loopback() {
        cluster.disable_auth().await?;
        let _ = print("Auth is turned off in this copy, so every user of this machine can read it.\n");
    }
    Ok(cluster)
}

/// Carries out the commands in `lines`. Resolves once every member has failed or has been removed, which a
/// member that the user has stopped has not.
async fn follow_commands(cluster: &mut Cluster, mut lines: mpsc::Receiver<String>) {
    let members = cluster.endpoints().len();
    let mut console = Console::default();
    while console.has_stopped_members() || (0..members).any(|index| cluster.is_running(index)) {
        let message = tokio::select! {
            Some(line) = lines.recv() => console.execute(cluster, &line),
            Some(outcome) = console.next_outcome() => Some(outcome),
            () = tokio::time::sleep(CHECK_INTERVAL) => None,
        };
        if let Some(message) = message {
            let _ = print(&format!("{message}\n"));
        }
    }
}

fn banner(cluster: &Cluster, has_witness: bool, replicas: usize) -> String {
    let endpoints = cluster.endpoints();
    let voters = endpoints.len() - replicas;
    let serving = voters - usize::from(has_witness);
    let mut text = String::from("Kelson is ready. Ctrl-C stops it and deletes its data.\n\n");
    if !cluster.listens_on().is_loopback() {
        let address = cluster.listens_on();
        writeln!(text, "It listens on {address}: any host that can connect can read and change its keys.\n")
            .expect("a String takes everything");
    }
    for (index, endpoint) in endpoints.iter().enumerate() {
        let role = match index {
            0 if has_witness => "  (preferred leader)",
            _ if index >= voters => "  (replica)",
            _ if index >= serving => "  (witness)",
            _ => "",
        };
        writeln!(text, "  member-{index}     {endpoint}{role}").expect("a String takes everything");
    }
    format!(
        "{text}  status page  {}/status\n  data         {}\n\nexport ETCDCTL_ENDPOINTS={}\n",
        endpoints[0],
        cluster.directory().display(),
        endpoints[..serving].join(",")
    )
}
