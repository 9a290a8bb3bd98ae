//! `kelson cluster adopt` and `leave`, and what both read from their command lines and say at their ends.

mod additions;
pub(super) mod adopt;
mod kubeadm;
pub(super) mod leave;

use std::path::{Path, PathBuf};

use anyhow::{Context, anyhow, bail};
use clap::Args;
use kelson_commands::common::connection;
use kelson_commands::common::output::{CommandError, say};
use kelson_commands::common::values::{Sourced, given, nonempty, supplied};
use kelson_shared::base::escape::shell_word;
use kelson_shared::base::key_text::printable;

use super::shared::{ConsentFlags, LoginFlags};
use crate::cluster::desired::binary::{Binary, Recipients};
use crate::cluster::desired::checked_address;
use crate::cluster::desired::record::{MigrationRecord, Record};
use crate::cluster::migration::api_servers;
use crate::cluster::migration::fleet::{Access, Fleet, MACHINES_MAX};
use crate::cluster::migration::run::{Ending, Migration};
use crate::cluster::run::{Consent, ask, tell};
use crate::host_migration::is_name_for_etcd;
use crate::host_migration::protocol::{Findings, Login, Options, Server};
use crate::setup::cluster_env::{self, ClusterEnv};
use crate::setup::directory::Directory;
use crate::setup::names::check_login;
use crate::setup::secrets::CLUSTER_ID_FILE;
use crate::setup::syntax_error;

/// The operands and the flags that `adopt` and `leave` share.
#[derive(Args)]
struct MigrationFlags {
    dir: String,
    #[arg(value_name = "ADDRESS")]
    addresses: Vec<String>,
    /// The SSH user; by default the SSH_USER of the cluster directory, or else root, or else the user in your
    /// SSH configuration. A user other than root needs sudo without a password.
    #[arg(long, value_name = "USER")]
    ssh_user: Option<String>,
    /// etcd's systemd unit, for hosts that have several.
    #[arg(long, value_parser = parse_unit)]
    unit: Option<String>,
    /// The kelson binary for the hosts, which must be of the same release; by default the running one.
    #[arg(long, value_name = "PATH")]
    binary: Option<PathBuf>,
    /// CA bundle that verifies the members.
    #[arg(long, env = "ETCDCTL_CACERT", value_name = "PATH")]
    cacert: Option<Sourced<String>>,
    /// Client certificate of the root user. Not needed with kubeadm, whose hosts have their own.
    #[arg(long, env = "ETCDCTL_CERT", value_name = "PATH")]
    cert: Option<Sourced<String>>,
    /// Key of that certificate.
    #[arg(long, env = "ETCDCTL_KEY", value_name = "PATH")]
    key: Option<Sourced<String>>,
    #[command(flatten)]
    login: LoginFlags,
    #[command(flatten)]
    consent: ConsentFlags,
}

/// What the command line and the cluster's directory give a migration.
struct MigrationInputs {
    root: PathBuf,
    /// The directory as a word of a command line.
    quoted_root: String,
    /// The command line without the password, for a message.
    command: String,
    addresses: Vec<String>,
    access: Access,
    consent: Consent,
    record: Option<Record>,
    /// The `cluster.id` of an existing directory.
    cluster_mark: Option<Vec<u8>>,
    has_directory: bool,
}

impl MigrationInputs {
    /// Reads the command line of a migration towards `goal`. `own_flags` are those of its command alone, as
    /// a message may show them.
    fn read(arguments: &MigrationFlags, goal: Server, own_flags: Vec<String>) -> Result<Self, CommandError> {
        let root = Path::new(&arguments.dir);
        let directory = Directory::open_or_empty(root)?;
        let known = directory.has(cluster_env::FILE).then(|| ClusterEnv::read(&directory)).transpose()?;
        let named_addresses = arguments.addresses.iter().map(|operand| checked_address(operand));
        let mut addresses = named_addresses.collect::<Result<Vec<_>, _>>().map_err(syntax_error)?;
        if addresses.is_empty() {
            let members = known.iter().flat_map(|known| &known.members);
            addresses = members.map(|(_, address)| checked_address(address)).collect::<Result<_, _>>()?;
        }
        addresses.sort();
        addresses.dedup();
        if !(1..=MACHINES_MAX).contains(&addresses.len()) {
            return Err(CommandError::syntax(
                "it requires the address of each member's host, unless the cluster directory lists them",
            ));
        }
        let ssh_user = nonempty(&arguments.ssh_user).or(known.as_ref().map(|known| &*known.ssh_user));
        let is_default_user = ssh_user.is_none();
        let ssh_user = ssh_user.unwrap_or("root");
        check_login(ssh_user).map_err(syntax_error)?;
        let options = Options {
            unit: arguments.unit.clone(),
            login: read_login(arguments, &directory, known.as_ref(), goal)?,
            ..Options::default()
        };
        let first_member = directory.members()?.into_iter().next();
        let mark = first_member.map(|name| directory.read_if_present(&format!("{name}/{CLUSTER_ID_FILE}")));
        Ok(Self {
            root: root.to_owned(),
            quoted_root: shell_word(&arguments.dir),
            command: command_line(arguments, goal, own_flags),
            addresses,
            access: Access {
                ssh_user: ssh_user.to_owned(),
                is_default_user,
                binary: Binary::new(arguments.binary.clone(), Recipients::All)?,
                options,
            },
            consent: arguments.consent.consent(),
            record: Record::read(root)?,
            cluster_mark: mark.transpose()?.flatten(),
            has_directory: known.is_some(),
        })
    }

    /// Logs in at the machines, and checks that they belong to the cluster directory. Returns them with their
    /// `cluster.id`. `follows_members` is that of [`Fleet::connect`].
    fn connect(&mut self, follows_members: bool) -> anyhow::Result<(Fleet, Option<Vec<u8>>)> {
        let mut fleet = Fleet::connect(&self.addresses, &mut self.access, follows_members)?;
        let mark = self.check_directory(&mut fleet)?;
        if self.consent != Consent::DryRun {
            api_servers::restore_leftovers(&mut fleet)?;
        }
        Ok((fleet, mark))
    }

    /// Begins a run towards `goal`, which continues the one in `record` if that is given.
    fn migration(&self, fleet: Fleet, goal: Server, record: Option<MigrationRecord>) -> Migration {
        Migration::new(fleet, goal, self.root.clone(), self.command.clone(), record)
    }

    fn unfinished_migration(&self) -> Option<MigrationRecord> {
        self.record.as_ref()?.migration
    }

    /// Returns the `cluster.id` that the machines have. It fails if the directory is another cluster's.
    fn check_directory(&self, fleet: &mut Fleet) -> anyhow::Result<Option<Vec<u8>>> {
        let machines = fleet.world().matching(|_| true);
        let marks = fleet.on(&machines, |site| {
            Ok(site.agent()?.remote.own_files(&[CLUSTER_ID_FILE.to_owned()])?.remove(CLUSTER_ID_FILE))
        });
        let marks: Vec<_> = marks.into_iter().flatten().flatten().collect();
        let directory = &self.quoted_root;
        if self.cluster_mark.as_ref().is_some_and(|own| !marks.is_empty() && !marks.contains(own)) {
            bail!(
                "{directory} is the directory of another cluster, not of the cluster on these hosts. Nothing \
                 was changed"
            );
        }
        if self.record.as_ref().is_some_and(|record| record.migration.is_none())
            && fleet.world().serving(Server::Kelson).is_empty()
        {
            bail!(
                "a 'kelson cluster restore' or 'recover' of {directory} is unfinished. Run that command again first"
            );
        }
        Ok(marks.into_iter().next())
    }

    /// Prints the plan and the findings, and asks. Returns whether the run goes on.
    fn agree(&self, lines: &[String], findings: &Findings) -> Result<bool, CommandError> {
        lines.iter().cloned().chain(findings.lines()).try_for_each(|line| tell(&line))?;
        if !findings.problems.is_empty() {
            return Err(anyhow!("the checks failed. Nothing was changed").into());
        }
        tell("")?;
        match self.consent {
            Consent::DryRun => {
                tell("The checks passed. This was a dry run, and nothing was changed.").map(|()| false)
            }
            Consent::Ask => ask().map(|()| true),
            Consent::Given => Ok(true),
        }
    }

    /// Says how `migration` has ended. It fails unless `goal` serves on all machines.
    fn conclude(&self, migration: &Migration, ending: Ending, goal: Server) -> Result<(), CommandError> {
        let world = migration.fleet.world();
        let directory = &self.quoted_root;
        let mut complaints = Vec::new();
        complaints.extend(
            migration
                .cause_of_turn
                .iter()
                .map(|cause| format!("the switch to {} failed, because {cause}", goal.name())),
        );
        match ending {
            Ending::Serves(others) => {
                let server = migration.memory.goal;
                tell(&format!(
                    "{} is healthy on {}.",
                    server.name(),
                    world.names(&world.other_than(&others))
                ))?;
                for machine in others {
                    let Ok(state) = &world.machines[machine].state else {
                        let command = if server == Server::Etcd { "leave" } else { "adopt" };
                        let cause = migration.memory.describe(&world, &[machine]);
                        complaints.push(format!(
                            "{cause}. When the host is back online, run 'kelson cluster \
                             {command} {directory}'. If the host is permanently lost, replace its member"
                        ));
                        continue;
                    };
                    let remedy = match (server, state.in_charge) {
                        (Server::Kelson, _) => {
                            format!(
                                "If it does not recover, run 'kelson cluster replace {directory} {}'",
                                world.machines[machine].name
                            )
                        }
                        (Server::Etcd, Some(Server::Etcd)) => {
                            "Correct the cause, and start etcd there".to_owned()
                        }
                        (Server::Etcd, _) => "See docs/migration-by-hand.md#a-member-stays-behind".to_owned(),
                    };
                    complaints.push(format!("{}. {remedy}", migration.memory.describe(&world, &[machine])));
                }
            }
            Ending::Failed(cause) => {
                let serving = [Server::Kelson, Server::Etcd]
                    .into_iter()
                    .find(|server| !world.serving(*server).is_empty());
                let stay = if migration.memory.staying.is_some() {
                    "the cluster cannot be rolled back to etcd: "
                } else {
                    ""
                };
                complaints.push(match serving {
                    Some(server) => format!(
                        "{stay}{cause}. {} is healthy on {}. Correct the cause, and run the command again",
                        server.name(),
                        world.names(&world.serving(server))
                    ),
                    None => {
                        let has_machine_on_etcd =
                            !world.matching(|state| state.in_charge == Some(Server::Etcd)).is_empty();
                        let alternative = if has_machine_on_etcd {
                            String::new()
                        } else {
                            format!(", or 'kelson cluster adopt {directory}' for Kelson")
                        };
                        format!(
                            "{stay}{cause}. NO HEALTHY MEMBER WAS FOUND. Correct the cause, and run 'kelson \
                             cluster leave {directory}' for etcd{alternative}. If a host is lost, see \
                             docs/migration-by-hand.md#a-host-is-lost"
                        )
                    }
                });
            }
        }
        complaints.iter().for_each(|complaint| say(&format!("kelson cluster: {}\n", printable(complaint))));
        if complaints.is_empty() { Ok(()) } else { Err(CommandError::Reported) }
    }
}

/// Returns the command as a shell reads it, without a password.
fn command_line(arguments: &MigrationFlags, goal: Server, own_flags: Vec<String>) -> String {
    let mut words =
        vec![format!("kelson cluster {}", if goal == Server::Kelson { "adopt" } else { "leave" })];
    words.extend([&arguments.dir].into_iter().chain(&arguments.addresses).map(|operand| shell_word(operand)));
    words.extend(own_flags);
    let flags = [
        ("--ssh-user", arguments.ssh_user.as_deref()),
        ("--unit", arguments.unit.as_deref()),
        ("--binary", arguments.binary.as_deref().and_then(Path::to_str)),
        ("--cacert", given(&arguments.cacert)),
        ("--cert", given(&arguments.cert)),
        ("--key", given(&arguments.key)),
        ("--user", given(&arguments.login.user).and_then(|user| user.split(':').next())),
    ];
    words.extend(flags.into_iter().filter_map(|(flag, value)| shown_flag(flag, value)));
    words.join(" ")
}

/// Returns `flag` with its `value` as a shell reads them, if it has one.
fn shown_flag(flag: &str, value: Option<&str>) -> Option<String> {
    Some(format!("{flag} {}", shell_word(value?)))
}

/// Reads root's credentials. A migration to Kelson takes etcd's from the `ETCDCTL_*` variables. Otherwise, as
/// in the other commands, only a flag takes the place of the directory's files, which `known` names.
fn read_login(
    arguments: &MigrationFlags,
    directory: &Directory,
    known: Option<&ClusterEnv>,
    goal: Server,
) -> anyhow::Result<Login> {
    let read = |flag, own_path: fn(&ClusterEnv) -> &String| {
        let own = known.and_then(|known| std::fs::read(directory.path(own_path(known))).ok());
        match supplied(flag) {
            Some(path) if own.is_none() || given(flag).is_some() || goal == Server::Kelson => {
                std::fs::read(path).map(Some).with_context(|| format!("cannot read {path}"))
            }
            _ => Ok(own),
        }
    };
    let key_pair = read(&arguments.cert, |known| &known.certificate_file)?
        .zip(read(&arguments.key, |known| &known.key_file)?);
    let user = supplied(&arguments.login.user).or(known.and_then(|known| known.user.as_deref()));
    Ok(Login {
        bundle: read(&arguments.cacert, |known| &known.ca_file)?,
        key_pair,
        password: user
            .map(|user| connection::credentials(user, nonempty(&arguments.login.password)))
            .transpose()?,
    })
}

fn parse_unit(text: &str) -> Result<String, &'static str> {
    let name = text.trim_end_matches(".service");
    is_name_for_etcd(name).then(|| name.to_owned()).ok_or("it must name etcd's unit")
}

/// Parses the value of `--image`, which becomes a word of a manifest.
fn parse_image(text: &str) -> Result<String, &'static str> {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.:/@+".contains(&byte);
    match text.starts_with(|first: char| first.is_ascii_alphanumeric()) && text.bytes().all(is_allowed) {
        true => Ok(text.to_owned()),
        false => Err("it is not the name of an image"),
    }
}

/// Whether a member shares its node with kube-apiserver. Otherwise kubeadm calls the store external.
fn is_stacked(fleet: &Fleet) -> bool {
    fleet.states().any(|state| state.api_server.is_local())
}
