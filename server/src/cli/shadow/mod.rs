//! `kelson shadow`: follows a running etcd member, replays its log into a Kelson store, and compares the two.
//!
//! `copy.rs` loads a snapshot, `follow.rs` replays what `log.rs` reads, and `events.rs` and `hashes.rs` compare. They
//! block on one thread, and call etcd through `client.rs`. The main thread runs the connection, the signals and
//! `metrics.rs`. `supervise.rs` decides what follows an interruption.

mod client;
mod copy;
mod events;
mod follow;
mod hashes;
mod log;
mod metrics;
mod options;
mod outcome;
mod supervise;

use std::io::{self, Write};
use std::process::ExitCode;
use std::sync::Arc;

use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

use self::client::Etcd;
use self::metrics::{Metrics, Phase};
use self::options::{Options, USAGE};
use self::outcome::warn;
use crate::config::flags::parse::GrammarError;
use crate::member::server::signals::Signals;

/// Exit code of a command line that cannot be read, as the server's.
const EXIT_SYNTAX: u8 = 2;

/// Runs the subcommand with the `arguments` after its name. Exits with 0 after SIGTERM or SIGINT, and with 1 at a
/// difference or an error.
pub fn run(arguments: &[String]) -> ExitCode {
    match Options::parse(arguments, |name| std::env::var(name).ok()) {
        Ok(options) => match shadow(options) {
            Ok(()) => ExitCode::SUCCESS,
            Err(cause) => {
                warn(&cause);
                ExitCode::FAILURE
            }
        },
        Err(GrammarError::Help) => {
            // A reader that has gone away has read enough.
            let _ = io::stdout().write_all(USAGE.as_bytes());
            ExitCode::SUCCESS
        }
        Err(error) => {
            warn(&format!("{error}; see kelson shadow --help"));
            ExitCode::from(EXIT_SYNTAX)
        }
    }
}

fn shadow(options: Options) -> Result<(), String> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.map_err(|error| format!("cannot start the runtime: {error}"))?;
    let (stop, metrics) = (CancellationToken::new(), Arc::new(Metrics::default()));
    let etcd = Etcd::new(&options.connection, runtime.handle().clone(), stop.clone())?;
    let result = runtime.block_on(async {
        let mut signals = Signals::listen().map_err(|error| format!("cannot handle signals: {error}"))?;
        let mut listeners = JoinSet::new();
        for url in &options.metrics_urls {
            listeners.spawn(metrics::serve(metrics::bind(url).await?, metrics.clone()));
        }
        let shown = metrics.clone();
        let mut work = tokio::task::spawn_blocking(move || supervise::run(&options, etcd, &shown));
        let ended = tokio::select! {
            ended = &mut work => ended,
            _ = signals.next() => {
                stop.cancel();
                // An unfinished copy is worthless, and its conversion cannot be interrupted.
                if metrics.lock().phase == Phase::Copying {
                    return Ok(());
                }
                work.await
            }
        };
        ended.map_err(|error| error.to_string())?
    });
    runtime.shutdown_background();
    result
}
