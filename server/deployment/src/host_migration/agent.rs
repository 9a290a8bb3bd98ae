//! The agent: carries out one request of `kelson cluster` on this machine.

use std::io::{self, BufRead, BufWriter, Read, Write};
use std::process::ExitCode;
use std::time::Duration;

use anyhow::Context;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use rustix::process::Signal;
use serde_json::{Value, to_value};

use super::host::Host;
use super::protocol::{Call, DATA, REPLY, Request};
use super::{conversion, pod, system};
use kelson_commands::backup::snapshot::read_users;
use kelson_commands::common::output::say;
use kelson_commands::migration::check_adoption::{self, StartChecks};
use kelson_commands::migration::leave;

/// Longest call, in bytes. It has a bundle of CAs as a list of numbers.
const CALL_BYTES_MAX: u64 = 16 << 20;
/// Bytes of a file in one line of the output.
const LINE_BYTES: usize = 192 << 10;

/// Carries out the operation that `words` name, or else the call on standard input. `users` prints the users
/// of a stopped member, and `pod` is followed by an operation on a static pod.
pub fn main(words: &[String], start: StartChecks) -> ExitCode {
    let Some((operation, words)) = words.split_first() else {
        return answer_call(start);
    };
    let print_line = |text: String| match text.is_empty() {
        true => Ok(()),
        false => Ok(writeln!(io::stdout(), "{text}")?),
    };
    let output = match operation.as_str() {
        "users" => {
            serde_json::to_string(&read_users(words).map_err(|cause| cause.to_string())).map_err(Into::into)
        }
        _ => pod::control::run(words),
    };
    match output.and_then(print_line) {
        Ok(()) => ExitCode::SUCCESS,
        Err(cause) => {
            say(&format!("{cause:#}\n"));
            ExitCode::FAILURE
        }
    }
}

fn answer_call(start: StartChecks) -> ExitCode {
    let mut line = String::new();
    let read = io::stdin().lock().take(CALL_BYTES_MAX).read_line(&mut line);
    let call = read.map_err(anyhow::Error::from).and_then(|_| Ok(serde_json::from_str::<Call>(&line)?));
    let result =
        call.context("this command is only for 'kelson cluster'").and_then(|call| carry_out(call, start));
    match result.transpose().map(reply) {
        Some(Err(_)) => ExitCode::FAILURE,
        _ => ExitCode::SUCCESS,
    }
}

fn reply(result: anyhow::Result<Value>) -> io::Result<()> {
    let result = result.map_err(|cause| format!("{cause:#}"));
    writeln!(io::stdout(), "{REPLY}{}", serde_json::to_string(&result)?)
}

/// Returns the reply to `call`, unless that was printed already.
fn carry_out(Call { options, request }: Call, start: StartChecks) -> anyhow::Result<Option<Value>> {
    let host = || Host::find(options.clone());
    let halted_host = || host().and_then(|host| host.finish_halt().map(|()| host));
    let reply = match request {
        Request::Observe => to_value(host()?.state()),
        Request::ListMembers => to_value(host()?.roster()?),
        Request::LastLogLine => to_value(host()?.last_log_line()?),
        Request::Hash(revision) => to_value(host()?.member()?.hash(revision)?),
        Request::Snapshot => to_value(print_file(|output| host()?.member()?.snapshot(output))?),
        Request::CheckMove => to_value(host()?.check_migration()?),
        Request::CheckLeave(image) => to_value(host()?.check_leave(image.as_deref())),
        Request::Prepare(preparation) => to_value(host()?.prepare(&preparation)?),
        Request::PrepareLeave(image) => to_value(host()?.prepare_leave(&image)?),
        Request::Shadow => return run_shadow(&host()?).map(|()| None),
        Request::Switch => to_value(host()?.switch_to_kelson()?),
        Request::Halt => to_value(host()?.halt()?),
        Request::Examine => to_value(halted_host()?.examine()?.log),
        Request::Export => to_value(print_file(|output| halted_host()?.conversion().export(output))?),
        Request::Convert => {
            to_value(system::output(&mut halted_host()?.conversion().command(&["leave"])?).map(drop)?)
        }
        Request::ConvertFromExport => {
            to_value(halted_host()?.conversion().leave_with(&mut io::stdin().lock())?)
        }
        Request::StartEtcd => to_value(host()?.start_etcd()?),
        Request::TryWrite => to_value(host()?.member()?.try_write()),
        Request::ClearSpaceAlarms => to_value(host()?.member()?.clear_space_alarms()?),
        Request::RestoreApiServer => to_value(pod::restore_components()?),
        Request::CheckLeaveArguments(words) => to_value(leave::check_arguments(&words)?),
        Request::Inspect { flags, variables } => {
            to_value(check_adoption::findings_without_hashes(&flags, &variables, start))
        }
        Request::ReadLog(places) => {
            to_value(conversion::read_log(&places.data_dir, places.wal_dir.as_deref())?)
        }
    };
    Ok(Some(reply?))
}

/// Runs a shadow until the input ends, and replies as soon as its copy is equal to etcd's data.
fn run_shadow(host: &Host) -> anyhow::Result<()> {
    let (mut shadow, _credentials) = host.start_shadow()?;
    let (process, own_path) = (shadow.process(), system::own_path()?);
    let input = std::thread::Builder::new().spawn(|| io::copy(&mut io::stdin(), &mut io::sink()))?;
    // The input of a workstation that has lost its power stays open, but its copy of the agent is deleted.
    let watchdog = std::thread::Builder::new().spawn(move || {
        system::wait_until(Duration::MAX, || input.is_finished() || !own_path.exists());
        process.signal(Signal::TERM);
    })?;
    shadow.await_equality()?;
    reply(Ok(Value::Null))?;
    watchdog.join().map_err(|_| anyhow::anyhow!("the shadow's watchdog failed"))
}

/// Prints the file that `write` writes, as lines of Base64.
fn print_file(write: impl FnOnce(&mut dyn Write) -> anyhow::Result<()>) -> anyhow::Result<()> {
    struct Lines;
    impl Write for Lines {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            let part = &bytes[..bytes.len().min(LINE_BYTES)];
            io::stdout().write_all(format!("{DATA}{}\n", STANDARD.encode(part)).as_bytes())?;
            Ok(part.len())
        }

        fn flush(&mut self) -> io::Result<()> {
            io::stdout().flush()
        }
    }
    let mut output = BufWriter::with_capacity(LINE_BYTES, Lines);
    write(&mut output)?;
    Ok(output.flush()?)
}
