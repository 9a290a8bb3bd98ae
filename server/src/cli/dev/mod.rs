//! `kelson dev`: runs a throwaway cluster in this process until it is interrupted, and then deletes its data.
//!
//! In a terminal, the user can also stop and start single members. [`terminal`] reads those commands, and
//! [`console`] carries them out.
//!
//! SIGKILL leaves the data directory behind.

mod console;
mod terminal;

use std::error::Error;
use std::fmt::Write as _;
use std::io::Write;
use std::time::Duration;

use kelson_commands::common::arguments::{Arguments, plain};
use kelson_commands::common::command::{Command, Takes};
use kelson_commands::common::flag::Flag;
use kelson_commands::common::output::{CommandError, print};
use kelson_member::logging;
use kelson_shared::base::descriptors;
use kelson_shared::base::runtime::Runtime;
use kelson_shared::base::signals::Signals;
use kelson_shared::config::{LogFormat, LogLevel, LogSettings};
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::mpsc;

use self::console::Console;
use crate::embed::{self, Builder, Cluster};

#[rustfmt::skip]
pub(super) const COMMAND: Command = Command {
    name: "dev",
    synopsis: "[flags] [-- SERVER FLAGS]",
    summary: "Start a throwaway cluster on this machine.",
    about: "Start a throwaway cluster on this machine. Ctrl-C stops it and deletes its data.\n\
            In a terminal, type `stop NAME` or `start NAME` to stop a member as if it had crashed, or to start it again.\n\
            Every member gets the flags after --, such as --quota-backend-bytes=1000000. ETCD_* variables are not read.\n\
         The members share one process, and do not fsync. In a container, pass --listen 0.0.0.0 and \
         publish each port under the same number, because the members tell clients to connect to \
         127.0.0.1.",
    takes: Takes::WordsAfterDashes,
    flags: &[&[
        Flag::value("members", "1", "Number of members, from 1 to 9."),
        Flag::switch("witness", "false", "Prefer the first member as the leader, and make the last one a witness. It implies --members=3 or more."),
        Flag::value("replicas", "0", "Number of read replicas, in addition to --members. Both together are at most 9."),
        Flag::value("port", "", "Client port of the first member; the others follow it. By default, free ports."),
        Flag::value("listen", "127.0.0.1", "IP address for clients; 0.0.0.0 lets a container publish the ports. No credentials are asked for."),
        Flag::value("log-level", "error", "debug, info, warn or error."),
    ]],
    run,
};

/// How often to check whether any member still runs.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);

fn run(arguments: &Arguments, _: &mut dyn Write) -> Result<(), CommandError> {
    let mut builder = (arguments.operands.iter().fold(Cluster::builder(), Builder::flag))
        .members(arguments.required("members", plain)?)
        .listen(arguments.required("listen", plain)?);
    if let Some(port) = arguments.typed("port", plain)? {
        builder = builder.first_client_port(port);
    }
    let has_witness = arguments.is_set("witness")?;
    if has_witness {
        builder = builder.with_witness();
        if !arguments.is_given("members") {
            builder = builder.members(3);
        }
    }
    let level = match arguments.choice("log-level", &["debug", "info", "warn", "error"])? {
        "debug" => LogLevel::Debug,
        "info" => LogLevel::Info,
        "warn" => LogLevel::Warn,
        _ => LogLevel::Error,
    };
    let replicas = arguments.required("replicas", plain)?;
    serve(builder, level, has_witness, replicas).map_err(|error| match error.downcast_ref() {
        Some(embed::Error::Invalid(cause)) => CommandError::syntax(cause),
        _ => CommandError::Failed(error.to_string()),
    })
}

fn serve(
    builder: Builder,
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
        let mut cluster = builder.start_with_replicas(replicas).await?;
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
