//! The `kelson` binary: runs a subcommand, or else loads the configuration, starts logging and the runtime, and
//! runs the server.

use std::io::Write;
use std::os::unix::process::CommandExt;
use std::process::{Command, ExitCode};

use kelson_server::config::diagnostics::Note;
use kelson_server::config::flags::{suggest, usage};
use kelson_server::config::{self, Ending, LogSettings, Settings};
use kelson_server::logging::{self, FATAL};
use kelson_server::offline;
use kelson_server::server;
use kelson_server::{check_adoption, descriptors, dev, doctor, shadow, shrink, status_command};

/// What a put leaves is allocated by the thread that applies it and freed by the one that writes the database: the C
/// library's allocator has them wait for each other.
#[cfg(feature = "jemalloc")]
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

/// Exit code of a command line that cannot be read. Source: Go's `flag` package.
const EXIT_SYNTAX: u8 = 2;

/// Runs a subcommand. It receives the command line from the subcommand's name on.
type Subcommand = fn(&[String]) -> ExitCode;

/// The subcommands. `config/flags/usage.rs` describes them.
const SUBCOMMANDS: &[(&str, Subcommand)] = &[
    ("archive", offline_tool),
    ("check-adoption", |arguments| {
        check_adoption::run(&arguments[1..], &environment())
    }),
    ("db-hash", offline_tool),
    ("dev", |arguments| dev::run(&arguments[1..])),
    ("doctor", |arguments| doctor::run(&arguments[1..])),
    ("help", help),
    ("reset-root-password", offline_tool),
    ("shadow", |arguments| shadow::run(&arguments[1..])),
    ("shrink", |arguments| shrink::run(&arguments[1..])),
    ("snapshot", offline_tool),
    ("status", |arguments| status_command::run(&arguments[1..])),
    ("version", version),
    ("wal-dump", offline_tool),
];

/// The commands of etcdctl that a new user tries here first.
const ETCDCTL_COMMANDS: &[&str] = &[
    "alarm",
    "auth",
    "compaction",
    "defrag",
    "del",
    "endpoint",
    "get",
    "lease",
    "member",
    "put",
    "role",
    "txn",
    "user",
    "watch",
];

fn main() -> ExitCode {
    let arguments: Vec<String> = std::env::args_os().skip(1).map(text).collect();
    turn_size_limits_into_errors();
    #[cfg(all(target_env = "gnu", target_feature = "crt-static"))]
    resolve_names_without_modules();
    // This binary is the image's entrypoint, and etcd's image has none. So `docker run IMAGE etcd --name a` passes
    // the program that it means as the first argument.
    let first = arguments.first().filter(|first| !first.starts_with('-'));
    let code = match first.and_then(|path| path.rsplit('/').next()) {
        Some("etcd" | "kelson") => dispatch(&arguments[1..]),
        Some("etcdctl" | "etcdutl") => execute_etcd_tool(&arguments[0]),
        _ => dispatch(&arguments),
    };
    logging::flush();
    code
}

fn text(word: std::ffi::OsString) -> String {
    word.to_string_lossy().into_owned()
}

fn environment() -> Vec<(String, String)> {
    std::env::vars_os()
        .map(|(name, value)| (text(name), text(value)))
        .collect()
}

/// Runs the subcommand that the first argument names, or else the server.
fn dispatch(arguments: &[String]) -> ExitCode {
    // The settings refuse etcd's two proxies with a message of their own.
    let is_command =
        |first: &&String| !first.starts_with('-') && !["gateway", "grpc-proxy"].contains(&first.as_str());
    if let Some(name) = arguments.first().filter(is_command) {
        if let Some(subcommand) = subcommand(name) {
            return subcommand(arguments);
        }
        return unknown_subcommand(name);
    }
    if arguments.first().is_some_and(|first| first == "-V") {
        return end(Ending::Version);
    }
    match Settings::load(arguments, &environment(), config::default_route_address) {
        Ok((settings, notes)) => run(settings, &notes, arguments),
        Err(ending) => end(ending),
    }
}

fn subcommand(name: &str) -> Option<Subcommand> {
    let (_, subcommand) = SUBCOMMANDS.iter().find(|(known, _)| *known == name)?;
    Some(*subcommand)
}

fn closest_subcommand(typed: &str) -> Option<&'static str> {
    let names: Vec<_> = SUBCOMMANDS.iter().map(|(name, _)| *name).collect();
    suggest::closest(typed, &names)
}

fn unknown_subcommand(name: &str) -> ExitCode {
    let meant = match name {
        _ if ETCDCTL_COMMANDS.contains(&name) => Some(format!("etcdctl {name}")),
        _ => closest_subcommand(name).map(str::to_owned),
    };
    let suggestion = meant.map(|meant| format!(" (did you mean {meant}?)"));
    let suggestion = suggestion.unwrap_or_default();
    end(Ending::Syntax(format!("unknown command {name:?}{suggestion}")))
}

fn offline_tool(arguments: &[String]) -> ExitCode {
    offline::run(arguments).unwrap_or_else(|| unknown_subcommand(&arguments[0]))
}

/// `kelson help [COMMAND]`, which is `kelson [COMMAND] --help`.
fn help(arguments: &[String]) -> ExitCode {
    let command = &arguments[1..];
    match command.first().map(String::as_str) {
        None | Some("help" | "version" | "-h" | "--help") => end(Ending::Help),
        Some(name) => match subcommand(name) {
            Some(subcommand) => subcommand(&[command, &["--help".to_owned()]].concat()),
            None => unknown_subcommand(name),
        },
    }
}

fn version(arguments: &[String]) -> ExitCode {
    end(match arguments.get(1).map(String::as_str) {
        None => Ending::Version,
        Some("-h" | "--help") => Ending::Help,
        Some(stray) => Ending::Syntax(format!("version takes no arguments, but got {stray:?}")),
    })
}

/// Replaces this process with `etcdctl` or `etcdutl`, which an image may have been built with. Returns only if that
/// fails, with the shell's exit code for a missing command.
fn execute_etcd_tool(program: &str) -> ExitCode {
    let error = Command::new(program).args(std::env::args_os().skip(2)).exec();
    let message = format!("cannot run {program:?}, which is etcd's tool and not part of Kelson: {error}\n");
    print(std::io::stderr(), &message);
    ExitCode::from(127)
}

fn run(settings: Settings, notes: &[Note], arguments: &[String]) -> ExitCode {
    let config = &settings.config;
    if let Err(cause) = logging::start_with_rotation(&config.log, config.log_rotation.as_ref()) {
        return end(Ending::Invalid(cause));
    }
    logging::die_of_panics();
    for note in notes {
        note.log();
    }
    tracing::info!(args = ?config::flags::redacted(arguments), "Running: ");
    #[cfg(debug_assertions)]
    if let Err(cause) = server::fail_points::start() {
        return end(Ending::Invalid(cause));
    }
    descriptors::start(config.extra_descriptors());
    let runtime = match tokio::runtime::Builder::new_current_thread().enable_all().build() {
        Ok(runtime) => runtime,
        Err(error) => {
            tracing::error!(target: FATAL, %error, "cannot start the runtime");
            return ExitCode::FAILURE;
        }
    };
    let code = runtime.block_on(server::run_with(settings));
    // What still runs is reading for clients that are gone.
    runtime.shutdown_background();
    code
}

/// A write beyond a limit on file sizes becomes a failed write, which has a path and a log line, instead of a signal.
fn turn_size_limits_into_errors() {
    // SAFETY: ignoring a signal runs no code of ours. rustix has no stable API for signal dispositions.
    unsafe { libc::signal(libc::SIGXFSZ, libc::SIG_IGN) };
}

/// Makes a static binary resolve names by `/etc/hosts` and DNS alone, as etcd's release does. For any other source in
/// `/etc/nsswitch.conf` glibc would load a module of the host's glibc, which can crash if the versions differ.
#[cfg(all(target_env = "gnu", target_feature = "crt-static"))]
fn resolve_names_without_modules() {
    use std::ffi::{c_char, c_int};
    unsafe extern "C" {
        fn __nss_configure_lookup(database: *const c_char, sources: *const c_char) -> c_int;
    }
    // SAFETY: `<nss.h>` declares the function. Both strings are static, and no other thread runs yet.
    unsafe { __nss_configure_lookup(c"hosts".as_ptr(), c"files dns".as_ptr()) };
}

/// Ends without a server.
fn end(ending: Ending) -> ExitCode {
    match ending {
        Ending::Version => print(std::io::stdout(), &usage::version()),
        Ending::Help => print(std::io::stdout(), &usage::usage()),
        Ending::Syntax(message) => {
            print(std::io::stderr(), &format!("{message}; see 'kelson help'\n"));
            return ExitCode::from(EXIT_SYNTAX);
        }
        Ending::Shadowed { variable } => {
            log_to_stderr();
            tracing::error!(
                target: FATAL,
                { "environment-variable" = variable },
                "conflicting environment variable is shadowed by corresponding command-line flag \
                 (either unset environment variable or disable flag)"
            );
            return ExitCode::FAILURE;
        }
        Ending::Invalid(message) => {
            log_to_stderr();
            // A warning, as in etcd: Bitnami's start script deletes the data directory after a fatal line.
            tracing::warn!(error = message, "failed to verify flags");
            return ExitCode::FAILURE;
        }
    }
    ExitCode::SUCCESS
}

fn print(mut output: impl Write, text: &str) {
    // A reader that has gone away, as `head` does, has read enough.
    let _ = output.write_all(text.as_bytes()).and_then(|()| output.flush());
}

fn log_to_stderr() {
    if let Err(cause) = logging::start(&LogSettings::default()) {
        print(std::io::stderr(), &format!("{cause}\n"));
    }
}
