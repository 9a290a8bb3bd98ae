//! `kelson init`: writes the keys, certificates, settings and scripts of a new cluster, or adds an archive to
//! those of an existing one.

use std::io::Write;
use std::path::Path;

use clap::Args;
use kelson_commands::common::output::CommandError;
use kelson_shared::base::escape::shell_word;
use kelson_shared::base::key_text::printable;

use super::archive::{Archive, ArchiveFlag};
use super::authority::{Authority, CLIENT_CA, PEER_CA};
use super::backup_key::{self, ARCHIVE_KEY};
use super::clients::Issued;
use super::directory::{Directory, MEMBER_SETTINGS};
use super::names::{MemberAddress, parse_login};
use super::revocation::{self, Revoked};
use super::server_names::{ServerNames, TlsSan};
use super::{cluster_env, env_file, environment, gitignore, peer_list, scripts, secrets, syntax_error};

/// Tells the user about the retention that a new cluster's settings have, because etcd by default keeps all
/// history. A test compares this text with those settings.
const HISTORY_NOTE: &str = "The cluster will keep one hour of key history, and compact older revisions. To keep more, \
                            add a setting\nsuch as --set ETCD_AUTO_COMPACTION_RETENTION=24h to the next command.";

/// Create the cluster directory DIR, with everything that a cluster with mutual TLS and encryption at rest
/// needs, and print the next steps.
///
/// This command does not contact the hosts. An ADDRESS is an IP address or a host name. For example:
///
/// `kelson init my-cluster m1=10.0.0.1 m2=10.0.0.2 m3=db3.example.com`
///
/// The cluster keeps one hour of key history, because its settings have ETCD_AUTO_COMPACTION_RETENTION=1h.
///
/// With --archive-url and no members, add the archive to the cluster in DIR, or correct its URL and
/// variables.
///
/// DIR/push copies the files to the hosts without asking or restarting; it takes --restart and the names of
/// members. DIR/start runs `apply` without asking, and restarts no running member. A Google key and a
/// bucket's CAs are copied to google.json and bucket-ca.crt. DIR/.gitignore keeps unencrypted snapshots out
/// of git, such as the unfinished.db of an interrupted recovery.
#[derive(Args)]
#[command(override_usage = "kelson init DIR NAME=ADDRESS... [flags]")]
pub struct Init {
    dir: String,
    #[arg(value_name = "NAME=ADDRESS")]
    members: Vec<String>,
    #[command(flatten)]
    archive: ArchiveFlag,
    /// The user that `kelson cluster` uses to log in to the hosts; by default root. Any other user must be
    /// able to run sudo without a password.
    #[arg(long, value_name = "USER", value_parser = parse_login)]
    ssh_user: Option<String>,
    #[command(flatten)]
    server_names: TlsSan,
}

pub fn run(arguments: &Init, output: &mut dyn Write) -> Result<(), CommandError> {
    let name = &arguments.dir;
    let root = Path::new(name);
    let is_member_operand = MemberAddress::parse(name).is_ok() && !root.exists();
    if name.is_empty() || is_member_operand {
        return Err(CommandError::syntax(
            "the directory comes first, as in: kelson init my-cluster m1=10.0.0.1",
        ));
    }
    let members = parse_members(&arguments.members).map_err(syntax_error)?;
    let archive = Archive::of(&arguments.archive).map_err(syntax_error)?;
    let names: Vec<_> = members.iter().map(|member| member.name.clone()).collect();
    let ssh_user = arguments.ssh_user.as_deref();
    let display_path = printable(name);
    let quoted_path = printable(&shell_word(name));
    let notes = archive.as_ref().map(Archive::note).unwrap_or_default();
    match (&members[..], archive) {
        ([], _) if ssh_user.is_some() || !arguments.server_names.tls_san.is_empty() => {
            Err(CommandError::syntax(
                "--ssh-user and --tls-san are for a new cluster; later, set SSH_USER in cluster.env, or pass --tls-san to \
             'kelson certs renew'",
            ))
        }
        ([], None) => {
            Err(CommandError::syntax("it requires NAME=ADDRESS for each member, such as m1=10.0.0.1"))
        }
        ([], Some(archive)) => {
            let mut directory = Directory::open(root)?;
            archive.plan(&mut directory)?;
            scripts::warn_of_unchecked(&directory);
            directory.commit()?;
            Ok(write!(
                output,
                "Wrote the archive's settings. Without {ARCHIVE_KEY} no backup can be restored, so keep a copy \
                 of it in a safe place.\n{notes}\nNext, restart the members with them, one at a time:\n\n  \
                 kelson cluster apply {quoted_path}\n"
            )?)
        }
        (members, archive) => {
            let server_names = ServerNames::of(&arguments.server_names, &names)?;
            let directory = Directory::empty(root)?;
            create(directory, members, archive, ssh_user, &server_names)?;
            gitignore::hide_snapshots(root)?;
            let names = names.join(", ");
            Ok(write!(
                output,
                "Wrote the keys, certificates and settings of {names} to {display_path}.\n\
                 Keep a copy of that directory in a safe place, because its keys cannot be regenerated.\n{notes}\n\
                 {HISTORY_NOTE}\n\n\
                 Next, install and start the cluster:\n\n  kelson cluster apply {quoted_path}\n"
            )?)
        }
    }
}

fn parse_members(operands: &[String]) -> anyhow::Result<Vec<MemberAddress>> {
    let mut members = Vec::<MemberAddress>::new();
    for operand in operands {
        let member = MemberAddress::parse(operand)?;
        members.iter().try_for_each(|other| member.check_compatible_with(other))?;
        members.push(member);
    }
    Ok(members)
}

fn create(
    mut directory: Directory,
    members: &[MemberAddress],
    archive: Option<Archive>,
    ssh_user: Option<&str>,
    server_names: &ServerNames,
) -> anyhow::Result<()> {
    let (peer_ca, peer_bundle) = Authority::create(&mut directory, PEER_CA)?;
    let (client_ca, client_bundle) = Authority::create(&mut directory, CLIENT_CA)?;
    client_ca.issue_client(&mut directory, "root")?;
    Issued::default().write(&mut directory, &client_ca)?;
    let data_key = secrets::new_data_key()? + "\n";
    directory.create("data.keys", data_key.as_str());
    let mut variables = environment::of_cluster(members);
    let mut archive_settings = Vec::new();
    variables.extend(ssh_user.map(cluster_env::ssh_user_line));
    // Also without an archive, so that every copy of the directory can read the backups that are turned on
    // later.
    let recipient = backup_key::create(&mut directory);
    if let Some(archive) = &archive {
        variables = archive.with_exports(&variables);
        archive_settings = archive.settings(recipient);
    }
    directory.create(cluster_env::FILE, variables);
    scripts::create(&mut directory);
    let token = secrets::new_token()?;
    for member in members {
        peer_ca.issue_peer(&mut directory, member)?;
        client_ca.issue_server(&mut directory, member, &server_names.for_member(&member.name))?;
        let settings = env_file::with(&environment::of_founder(member, members, &token), &archive_settings);
        for (file, contents) in [
            ("peer-ca.crt", &peer_bundle),
            ("client-ca.crt", &client_bundle),
            ("data.keys", &data_key),
            (MEMBER_SETTINGS, &settings),
        ] {
            directory.create(&format!("{}/{file}", member.name), contents.as_str());
        }
    }
    // The members load a changed list without a restart, but only a list that they have started with.
    Revoked::default().sign(&mut directory, &client_ca)?;
    revocation::copy_to_members(&mut directory)?;
    peer_list::plan(&mut directory, &[], &Default::default())?;
    if let Some(archive) = &archive {
        archive.copy_files(&mut directory)?;
    }
    directory.commit()
}
