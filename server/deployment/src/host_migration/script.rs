//! The commands of `kelson-move`, which move one member from etcd's systemd unit to Kelson's, or back.
//!
//! Each makes all of its checks before its first change, and completes an interrupted run when it is
//! repeated.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::anyhow;
use kelson_commands::common::output::{print, say};
use kelson_shared::base::key_text::printable;

use super::conversion::{Conversion, has_etcd_database};
use super::invocation::ServerInvocation;
use super::protocol::{Directories, Findings};
use super::service::{Form, Service};
use super::unit::{Unit, is_name_for_etcd};
use crate::setup::settings::CONFIG_DIRECTORY;

/// The first argument with which the `kelson` program is `kelson-move`.
pub const COMMAND: &str = "move-member";

const EXIT_SYNTAX: u8 = 2;

/// A parsed command line.
#[derive(Default)]
struct Options {
    action: String,
    data_dir: String,
    wal_dir: String,
    unit: String,
    is_in_place: bool,
    only_checks: bool,
    leave_arguments: Vec<String>,
}

/// Why a command ends without having done its work.
enum Stop {
    /// There is no work to do, as this last line says.
    Early(String),
    /// The checks have found problems, which are printed.
    Refused,
    /// A change has failed.
    Incomplete(anyhow::Error),
}

impl From<anyhow::Error> for Stop {
    fn from(cause: anyhow::Error) -> Self {
        Self::Incomplete(cause)
    }
}

/// Runs the command in `words`.
pub fn main(words: &[String]) -> ExitCode {
    let outcome = match parse(words) {
        Ok(options) => run(&options).or_else(|stop| match stop {
            Stop::Early(line) => Ok(line),
            Stop::Refused => Err("Nothing was changed.".to_owned()),
            Stop::Incomplete(cause) => Err(format!(
                "{}\nkelson-move: {} is incomplete. Correct the cause, and run the command again.",
                printable(&format!("{cause:#}")),
                options.action
            )),
        }),
        Err(mistake) => {
            say(&format!("kelson-move: {}; see --help\n", printable(&mistake)));
            return ExitCode::from(EXIT_SYNTAX);
        }
    };
    match outcome {
        Ok(text) => print(&format!("{text}\n")).map_or(ExitCode::FAILURE, |()| ExitCode::SUCCESS),
        Err(text) => {
            say(&format!("{text}\n"));
            ExitCode::FAILURE
        }
    }
}

/// Parses the command line. `deploy/systemd/kelson-move` describes it, and answers `--help` itself.
fn parse(words: &[String]) -> Result<Options, String> {
    let mut options = Options { unit: "etcd".to_owned(), ..Options::default() };
    let mut words = words.iter();
    while let Some(word) = words.next() {
        let (name, attached) =
            word.split_once('=').map_or((&**word, None), |(name, value)| (name, Some(value)));
        let mut value = || {
            // An empty variable without quotes must not make --check the value of the flag before it.
            let value =
                attached.or_else(|| words.next().map(String::as_str).filter(|next| !next.starts_with('-')));
            value.map(str::to_owned).ok_or(format!("{name} needs a value"))
        };
        match (name, attached) {
            ("--data-dir", _) => options.data_dir = value()?,
            ("--wal-dir", _) => options.wal_dir = value()?,
            ("--unit", _) => options.unit = value()?.trim_end_matches(".service").to_owned(),
            ("--in-place", None) => options.is_in_place = true,
            ("--check", None) => options.only_checks = true,
            ("--", None) => options.leave_arguments = words.by_ref().cloned().collect(),
            ("from-etcd" | "to-etcd" | "start-etcd", None) if options.action.is_empty() => {
                options.action.clone_from(word)
            }
            ("from-etcd" | "to-etcd" | "start-etcd", None) => {
                return Err("expected one command, but found two".to_owned());
            }
            _ => return Err(format!("unknown argument {word}")),
        }
    }
    let misplaced =
        options.leave_arguments.iter().find(|word| ["--check", "--help", "-h"].contains(&word.as_str()));
    Err(match misplaced {
        _ if options.action.is_empty() => "the command is missing".to_owned(),
        _ if options.data_dir.is_empty() => "--data-dir is missing".to_owned(),
        _ if !is_name_for_etcd(&options.unit) => "--unit must name etcd's unit".to_owned(),
        _ if options.action != "to-etcd" && !options.leave_arguments.is_empty() => {
            "only to-etcd takes arguments after --".to_owned()
        }
        Some(flag) => format!("{flag} must come before --"),
        None => return Ok(options),
    })
}

/// One command on the machine's member.
struct Run<'a> {
    options: &'a Options,
    service: Service,
    findings: Findings,
}

/// Returns the last line of the output.
fn run(options: &Options) -> Result<String, Stop> {
    let wal_dir = (!options.wal_dir.is_empty()).then(|| PathBuf::from(&options.wal_dir));
    let service = || Service::new(Unit::new(&options.unit), Path::new(&options.data_dir), wal_dir.as_deref());
    let mut run = Run { options, service: service(), findings: Findings::default() };
    if rustix::fs::access(CONFIG_DIRECTORY, rustix::fs::Access::WRITE_OK).is_err() {
        run.findings
            .problem(format!("cannot write to {CONFIG_DIRECTORY}. Install Kelson, and run this as root."));
    }
    for unit in [&run.service.etcd, &run.service.kelson].into_iter().filter(|unit| !unit.is_loaded()) {
        run.findings.problem(format!("{}.service is not installed, or is masked.", unit.name));
    }
    run.report()?;
    // A second run waits here for the first, which may change Kelson's settings.
    let lock = File::open(CONFIG_DIRECTORY).and_then(|directory| directory.lock().map(|()| directory));
    let _lock = lock.map_err(|error| anyhow!("cannot lock {CONFIG_DIRECTORY}: {error}"))?;
    run.service = service();
    run.service.check_wal_dir(&mut run.findings);
    match options.action.as_str() {
        "from-etcd" => run.migrate_to_kelson(),
        "to-etcd" => run.convert_for_etcd(),
        _ => run.start_etcd(),
    }
}

impl Run<'_> {
    /// Prints the findings so far, and fails if one is a problem.
    fn report(&mut self) -> Result<(), Stop> {
        let findings = std::mem::take(&mut self.findings);
        findings.lines().for_each(|line| say(&format!("{}\n", printable(&line))));
        if findings.problems.is_empty() { Ok(()) } else { Err(Stop::Refused) }
    }

    /// Ends the checks, and a run with `--check`, which would carry out `plan`.
    fn finish_checks(&mut self, plan: &str) -> Result<(), Stop> {
        self.report()?;
        let line = format!("The checks passed. Without --check, this {plan}.");
        if self.options.only_checks { Err(Stop::Early(line)) } else { Ok(()) }
    }

    fn migrate_to_kelson(mut self) -> Result<String, Stop> {
        let form = if self.options.is_in_place { Form::InPlace } else { Form::Verbatim };
        let unit = self.service.etcd.clone();
        let name = &unit.name;
        let is_running = self.service.kelson.process().is_some();
        // After an interruption etcd may be stopping, and have closed its files. The drop-ins show that its
        // settings were saved.
        let is_resumed =
            self.service.is_configured() && unit.is_blocked() && unit.property("ActiveState") != "active";
        let setup = match unit.process() {
            _ if is_resumed && is_running => None,
            _ if is_resumed => {
                self.service.check_origin(&mut self.findings);
                None
            }
            Some(etcd) => {
                self.service = self.service.moving(form);
                Some(self.service.check_entry(etcd, form, &mut self.findings))
            }
            None => {
                self.findings.problem(format!("{name}.service is not running. Start it, because Kelson takes its settings from the running process."));
                None
            }
        };
        let service = self.service.clone();
        let is_in_place = if is_resumed { service.keeps_user() } else { form == Form::InPlace };
        if !is_in_place {
            service.check_wal_for_own_user(&mut self.findings);
        }
        service.check_data_can_move(&mut self.findings);
        if is_running {
            return self.report().map(|()| "This member already runs Kelson.".to_owned());
        }
        let [from, to] = [&service.etcd_dir, &service.kelson_dir].map(|directory| directory.display());
        let plan = match is_in_place {
            true => {
                format!("stops {name}.service, and starts kelson.service as its user, on the data in {from}")
            }
            false => {
                format!("stops {name}.service, moves the data from {from} to {to}, and starts kelson.service")
            }
        };
        self.finish_checks(&plan)?;
        service.disable_kelson()?;
        if let Some(mut setup) = setup {
            if is_in_place {
                setup.use_shadow("shadow");
                service.kelson.block()?;
            }
            service.configure(&setup)?;
        }
        service.switch_to_kelson()?;
        Ok("Kelson is starting, and serves clients once all voters are migrated. To follow its log, run: \
             journalctl --unit kelson --follow"
            .to_owned())
    }

    /// Makes the checks of both commands of the rollback. Ends the run if etcd runs already.
    fn check_way_back(&mut self) -> Result<Service, Stop> {
        let service = self.service.clone();
        service.check_origin(&mut self.findings);
        service.check_data_can_move(&mut self.findings);
        if service.etcd.process().is_none() {
            return Ok(service);
        }
        let name = &service.etcd.name;
        if service.kelson.process().is_some() {
            self.findings.problem(format!("both {name}.service and kelson.service are running."));
        }
        if !has_etcd_database(&service.etcd_dir) {
            self.findings.problem(format!(
                "{name}.service is running, but {} has no member data in etcd's format.",
                service.etcd_dir.display()
            ));
        }
        self.report()?;
        // An abandoned `from-etcd` may have blocked the next start.
        if !self.options.only_checks && service.etcd.is_blocked() {
            service.unblock_etcd(service.keeps_user())?;
        }
        Err(Stop::Early("This member already runs etcd.".to_owned()))
    }

    fn convert_for_etcd(mut self) -> Result<String, Stop> {
        let service = self.check_way_back()?;
        // A member that has not adopted the data needs no keys.
        let needs_keys =
            !has_etcd_database(&service.kelson_dir) || service.kelson_dir.join("member/left").exists();
        let conversion = Conversion::new(
            &ServerInvocation::of_environment_file(),
            needs_keys,
            self.options.leave_arguments.clone(),
            Directories { data_dir: service.etcd_dir.clone(), wal_dir: service.wal_dir.clone() },
        );
        service.check_exit(&conversion, &mut self.findings);
        let [from, to] = [&service.kelson_dir, &service.etcd_dir].map(|directory| directory.display());
        let plan = match service.keeps_user() {
            true => format!("stops kelson.service, and converts the data in {to} for etcd"),
            false => {
                format!("stops kelson.service, moves the data from {from} to {to}, and converts it for etcd")
            }
        };
        self.finish_checks(&plan)?;
        service.halt()?;
        service.return_data()?;
        match conversion.command(&["leave"])?.status() {
            Ok(status) if status.success() => {
                Ok("Once all members have printed the same cluster id, run kelson-move start-etcd on each."
                    .to_owned())
            }
            _ => Err(anyhow!("kelson leave failed").into()),
        }
    }

    fn start_etcd(mut self) -> Result<String, Stop> {
        let service = self.check_way_back()?;
        let (name, directory) = (&service.etcd.name, service.etcd_dir.display());
        if service.kelson.process().is_some() || !has_etcd_database(&service.etcd_dir) {
            self.findings.problem(format!(
                "{directory} has no data of a stopped member in etcd's format. Run kelson-move to-etcd first."
            ));
        } else if service.wal_dir.is_none() && !service.etcd_dir.join("member/wal").is_dir() {
            self.findings.problem(format!("{directory} has no WAL. Pass --wal-dir."));
        }
        service.check_paths_for_etcd(&mut self.findings);
        let user = Some(service.etcd.property("User")).filter(|user| !user.is_empty());
        let plan = format!(
            "gives the data to the user {}, and starts {name}.service",
            user.as_deref().unwrap_or("root")
        );
        self.finish_checks(&plan)?;
        service.start_etcd(service.keeps_user())?;
        Ok(format!("etcd is starting. To follow its log, run: journalctl --unit {name} --follow"))
    }
}
