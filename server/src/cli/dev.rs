//! `kelson dev`: runs a throwaway cluster in this process until it is interrupted, and then deletes its data.

use std::error::Error;
use std::fmt::Write as _;
use std::io::{self, Write};
use std::process::ExitCode;
use std::time::Duration;

use tokio::signal::unix::{SignalKind, signal};

use crate::base::descriptors;
use crate::config::flags::parse::{self, Arity, GrammarError};
use crate::config::{LogFormat, LogLevel, LogSettings};
use crate::logging;
use crate::member::embed::{self, Builder, Cluster};
use crate::member::server::signals::Signals;

const USAGE: &str = "Usage: kelson dev [flags] [-- SERVER FLAGS]
  Start a throwaway cluster on this machine. Ctrl-C stops it and deletes its data.

  --members '1'        Number of members, from 1 to 9.
  --port ''            Client port of the first member; the others follow it. By default, free ports.
  --listen '127.0.0.1' IP address for clients; 0.0.0.0 lets a container publish the ports. No credentials are asked for.
  --log-level 'error'  debug, info, warn or error.

  Every member gets the flags after --, such as --quota-backend-bytes=1000000. ETCD_* variables are not read.
";

const FLAGS: [&str; 4] = ["members", "port", "listen", "log-level"];

/// Exit code of a command line that cannot be read, as the server's.
const EXIT_SYNTAX: u8 = 2;

/// How often to check whether any member still runs.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// Runs the subcommand with the `arguments` after its name.
pub fn run(arguments: &[String]) -> ExitCode {
    let (builder, level) = match read(arguments) {
        Ok(settings) => settings,
        Err(GrammarError::Help) => {
            print(io::stdout(), USAGE);
            return ExitCode::SUCCESS;
        }
        Err(error) => return refuse(&error.explain(&FLAGS)),
    };
    let Err(error) = serve(builder, level) else {
        return ExitCode::SUCCESS;
    };
    if let Some(embed::Error::Invalid(cause)) = error.downcast_ref() {
        return refuse(cause);
    }
    print(io::stderr(), &format!("kelson dev: {error}\n"));
    ExitCode::FAILURE
}

fn refuse(cause: &str) -> ExitCode {
    print(io::stderr(), &format!("{cause}; see 'kelson help dev'\n"));
    ExitCode::from(EXIT_SYNTAX)
}

fn read(arguments: &[String]) -> Result<(Builder, LogLevel), GrammarError> {
    let mut parts = arguments.splitn(2, |argument| argument == "--");
    let (own, for_members) = (parts.next().unwrap_or_default(), parts.next().unwrap_or_default());
    let line = parse::parse(
        own,
        |name| FLAGS.contains(&name).then_some(Arity::Valued),
        |_, _| Ok(()),
    )?;
    if let Some(stray) = line.stray {
        return Err(GrammarError::Value(format!("{stray:?} is not a valid flag")));
    }
    let mut builder = for_members.iter().fold(Cluster::builder(), Builder::flag);
    let mut level = LogLevel::Error;
    for parse::Given { name, value } in line.flags {
        let invalid = || GrammarError::Value(format!("invalid value {value:?} for flag -{name}"));
        match (name.as_str(), value.as_str()) {
            ("members", count) => builder = builder.members(count.parse().map_err(|_| invalid())?),
            ("port", port) => builder = builder.first_client_port(port.parse().map_err(|_| invalid())?),
            ("listen", address) => builder = builder.listen(address.parse().map_err(|_| invalid())?),
            (_, "debug") => level = LogLevel::Debug,
            (_, "info") => level = LogLevel::Info,
            (_, "warn") => level = LogLevel::Warn,
            (_, "error") => level = LogLevel::Error,
            _ => return Err(invalid()),
        }
    }
    Ok((builder, level))
}

fn serve(builder: Builder, level: LogLevel) -> Result<(), Box<dyn Error>> {
    logging::start(&LogSettings {
        level,
        format: LogFormat::Console,
        ..LogSettings::default()
    })?;
    descriptors::start(0);
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    runtime.block_on(async {
        // Before the directory exists, so that no signal can leave it behind. A closed terminal sends SIGHUP.
        let mut signals = Signals::listen()?;
        let mut hangup = signal(SignalKind::hangup())?;
        let cluster = builder.start()?;
        print(io::stdout(), &banner(&cluster));
        tokio::select! {
            _ = signals.next() => {}
            _ = hangup.recv() => {}
            () = all_ended(&cluster) => {}
        }
        let directory = cluster.directory().to_owned();
        cluster.stop()?;
        print(
            io::stdout(),
            &format!("\nStopped, and deleted {}.\n", directory.display()),
        );
        Ok(())
    })
}

/// Resolves once every member has failed or has been removed.
async fn all_ended(cluster: &Cluster) {
    let members = cluster.endpoints().len();
    while (0..members).any(|index| cluster.is_running(index)) {
        tokio::time::sleep(CHECK_INTERVAL).await;
    }
}

fn banner(cluster: &Cluster) -> String {
    let endpoints = cluster.endpoints();
    let mut text = String::from("Kelson is ready. Ctrl-C stops it and deletes its data.\n\n");
    if !cluster.listens_on().is_loopback() {
        let address = cluster.listens_on();
        writeln!(
            text,
            "It listens on {address}: any host that can connect can read and change its keys.\n"
        )
        .expect("a String takes everything");
    }
    for (index, endpoint) in endpoints.iter().enumerate() {
        writeln!(text, "  member-{index}     {endpoint}").expect("a String takes everything");
    }
    format!(
        "{text}  status page  {}/status\n  data         {}\n\nexport ETCDCTL_ENDPOINTS={}\n",
        endpoints[0],
        cluster.directory().display(),
        endpoints.join(",")
    )
}

fn print(mut output: impl Write, text: &str) {
    // The cluster is useful even if the reader has gone away.
    let _ = output.write_all(text.as_bytes()).and_then(|()| output.flush());
}
