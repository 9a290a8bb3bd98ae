//! `kelson certs`: lists, renews and revokes the certificates in a cluster's directory, and issues those of a
//! further client or member.

use std::io::Write;
use std::path::Path;

use anyhow::anyhow;
use clap::Subcommand;
use kelson_commands::common::output::{CommandError, say};
use kelson_shared::base::escape::shell_word;
use kelson_shared::base::key_text::printable;
use time::OffsetDateTime;

use super::authority::{Authority, CLIENT_CA, PEER_CA};
use super::certificate::{Certificate, now};
use super::clients::{self, Issued};
use super::directory::{Directory, TOP_LEVEL};
use super::names::{MemberAddress, check_client};
use super::revocation::{self, Revoked};
use super::rotation::Rotation;
use super::server_names::{ServerNames, TlsSan};
use super::trust_log::Log;
use super::{contradictions, members, renewal, scripts, syntax_error};

/// List, renew, issue or revoke the certificates of a cluster.
///
/// DIR is the cluster directory, which `kelson init` writes. These commands do not contact any host, and
/// never delete a key. `kelson cluster rotate-ca` replaces the CAs.
#[derive(Subcommand)]
pub enum Command {
    /// Show each certificate in DIR with its names and its expiry in UTC.
    List { dir: String },
    /// Renew the certificates of all members and clients in DIR for a year, with the same keys and CAs.
    ///
    /// After `kelson cluster apply`, the members load them without a restart.
    ///
    /// A new certificate is valid from one day before this machine's clock. `apply` refuses it if a host's
    /// clock is even further behind.
    Renew {
        dir: String,
        #[command(flatten)]
        server_names: TlsSan,
    },
    /// Issue a certificate for an application.
    ///
    /// Write NAME.crt and NAME.key into DIR. With auth enabled, their holder is the user NAME.
    Client {
        dir: String,
        name: String,
        /// Give an existing client a second key. Its former files move to DIR/.rekeyed, and stay valid until
        /// `kelson certs revoke --older`.
        #[arg(long)]
        new_key: bool,
    },
    /// Revoke all certificates of a client.
    ///
    /// Put every certificate of the client NAME on the revocation list, and move its files to DIR/.revoked.
    /// `kelson cluster apply` then deploys that list, and the members close the client's connections. The
    /// client that DIR/cluster.env names gets a new key at once.
    Revoke {
        dir: String,
        name: String,
        /// Revoke only the keys that the client had before the one in NAME.key.
        #[arg(long)]
        older: bool,
    },
    /// Write the files of an additional member with the settings of the first member, list it in the other
    /// files, and print how to add it to the running cluster.
    Member {
        dir: String,
        #[arg(value_name = "NAME=ADDRESS")]
        member: String,
    },
}

pub fn run(command: &Command, output: &mut dyn Write) -> Result<(), CommandError> {
    match command {
        Command::List { dir } => list(dir, output),
        Command::Renew { dir, server_names } => renew(dir, server_names, output),
        Command::Client { dir, name, new_key } => client(dir, name, *new_key, output),
        Command::Revoke { dir, name, older } => revoke(dir, name, *older, output),
        Command::Member { dir, member } => add_member(dir, member, output),
    }
}

/// Opens the directory, unless its CAs are being replaced. A new certificate could then come from the old CA.
fn open_for_change(root: &str) -> anyhow::Result<Directory> {
    let directory = Directory::open(Path::new(root))?;
    Rotation::check_none(&directory)?;
    Ok(directory)
}

/// Returns the paths of the CAs' and clients' certificates, and then those of the members' own.
fn certificate_paths(directory: &Directory) -> anyhow::Result<Vec<String>> {
    let mut paths = directory.files(TOP_LEVEL)?;
    paths.retain(|path| path.ends_with(".crt"));
    for member in directory.members()? {
        let own_paths = ["peer.crt", "server.crt"].map(|file| format!("{member}/{file}"));
        // A member that `pull` has found may keep its certificates elsewhere, or have none.
        paths.extend(own_paths.into_iter().filter(|path| !directory.is_missing(path)));
    }
    Ok(paths)
}

fn list(root: &str, output: &mut dyn Write) -> Result<(), CommandError> {
    let directory = Directory::open(Path::new(root))?;
    let mut rows = vec![["FILE", "EXPIRES", "NAMES"].map(str::to_owned)];
    let mut errors = Vec::new();
    let revocation_list =
        Revoked::read(&directory).map_err(|error| errors.push(format!("{error:#}"))).unwrap_or_default();
    let expiry_cell = |certificate: &Certificate| match revocation_list.contains(certificate) {
        true => "REVOKED".to_owned(),
        false => expiry(certificate.expiry()),
    };
    for path in certificate_paths(&directory)? {
        match Certificate::read_all(&directory, &path) {
            Ok(certificates) => {
                rows.extend(certificates.iter().map(|certificate| {
                    [path.clone(), expiry_cell(certificate), certificate.names().join(", ")]
                }))
            }
            Err(error) => errors.push(format!("{error:#}")),
        }
    }
    let rows = rows.into_iter().map(|row| row.map(|cell| printable(&cell)));
    super::table(rows).iter().try_for_each(|line| writeln!(output, "{line}"))?;
    if revocation_list.count() > 0 {
        writeln!(output, "\nRevoked certificates in {}: {}.", revocation::FILE, revocation_list.count())?;
    }
    match Rotation::unfinished(&directory) {
        Ok(Some(rotation)) => {
            writeln!(output, "\nThe CAs are being replaced. {}", rotation.stage.describe())?
        }
        Ok(None) => {}
        Err(error) => errors.push(format!("{error:#}")),
    }
    output.flush()?;
    match errors.is_empty() {
        true => Ok(()),
        false => Err(anyhow!(errors.join("; ")).into()),
    }
}

fn expiry(time: OffsetDateTime) -> String {
    match time - now() {
        left if left.is_positive() => format!("{} (in {} days)", time.date(), left.whole_days()),
        _ => format!("{} (EXPIRED)", time.date()),
    }
}

fn renew(root: &str, tls_san: &TlsSan, output: &mut dyn Write) -> Result<(), CommandError> {
    let mut directory = open_for_change(root)?;
    let authorities =
        [Authority::for_issuing(&directory, PEER_CA)?, Authority::for_issuing(&directory, CLIENT_CA)?];
    let server_names = ServerNames::of(tls_san, &directory.members()?)?;
    let [_, client_ca] = &authorities;
    let issuance_record = Issued::read(&directory, client_ca)?;
    let mut report = String::new();
    if revocation::restore_logged(&mut directory)? {
        report += &format!("Regenerated {} with every revocation in trust.log.\n", revocation::FILE);
    }
    let revocation_list = Revoked::read(&directory)?;
    for path in certificate_paths(&directory)? {
        let chain = Certificate::read_all(&directory, &path)?;
        let display_path = printable(&path);
        let is_authority = [PEER_CA, CLIENT_CA].iter().any(|stem| path == format!("{stem}.crt"));
        let issuer = authorities.iter().find(|authority| authority.has_issued(&chain[0]));
        let is_single_leaf = chain.len() == 1 && !chain[0].is_ca();
        match issuer {
            _ if is_authority => {}
            _ if revocation_list.contains(&chain[0]) => {
                say(&format!("warning: {display_path} is not renewed, because it is revoked\n"))
            }
            Some(issuer) if is_single_leaf => {
                let mut extra_names = Vec::new();
                if let Some(member) = path.strip_suffix("/server.crt") {
                    extra_names = server_names.for_member(member);
                    extra_names.extend(contradictions::logged_names(&Log::read(&directory, member)?, member));
                }
                renewal::renew(&mut directory, issuer, &path, &extra_names)?;
                report += &format!("Renewed {display_path} until {}.\n", issuer.expiry_of_issued().date());
            }
            _ => say(&format!(
                "warning: {display_path} is not renewed, because it is a CA or a chain, or another CA issued it\n"
            )),
        }
    }
    issuance_record.write(&mut directory, client_ca)?;
    scripts::warn_of_unchecked(&directory);
    directory.commit()?;
    Ok(writeln!(
        output,
        "{report}\nNext, run 'kelson cluster apply {}'; the members need no restart. Give each application its new .crt file.",
        printable(&shell_word(root))
    )?)
}

fn client(root: &str, name: &str, needs_new_key: bool, output: &mut dyn Write) -> Result<(), CommandError> {
    check_client(name).map_err(syntax_error)?;
    let mut directory = open_for_change(root)?;
    if needs_new_key {
        return rekey(directory, name, root, output);
    }
    let files = ["crt", "key"].map(|end| format!("{name}.{end}"));
    if let Some(file) = files.iter().find(|file| directory.has(file)) {
        let file = directory.show(file);
        return Err(anyhow!(
            "{file} exists; 'kelson certs renew' renews it. For a second key, add --new-key"
        )
        .into());
    }
    let authority = Authority::for_issuing(&directory, CLIENT_CA)?;
    let issuance_record = Issued::read(&directory, &authority)?;
    authority.issue_client(&mut directory, name)?;
    issuance_record.write(&mut directory, &authority)?;
    directory.commit()?;
    Ok(writeln!(
        output,
        "Issued a certificate for the user {name}. Give the application {name}.crt, {name}.key and \
         client-ca.crt.\n\
         The next 'kelson cluster apply' records it on the hosts, so that every copy of the cluster \
         directory can revoke it."
    )?)
}

fn rekey(
    mut directory: Directory,
    name: &str,
    path: &str,
    output: &mut dyn Write,
) -> Result<(), CommandError> {
    let authority = Authority::for_issuing(&directory, CLIENT_CA)?;
    let issuance_record = Issued::read(&directory, &authority)?;
    let former = clients::named(&directory, &authority.certificate, name)?.certificate;
    directory.relocate_pair(name, &directory.unused_subdirectory(&format!(".rekeyed/{name}.")))?;
    authority.rekey(&former)?.put(&mut directory, name);
    issuance_record.write(&mut directory, &authority)?;
    directory.commit()?;
    let quoted_path = printable(&shell_word(path));
    Ok(writeln!(
        output,
        "Issued a new key for {name}. The former key stays valid. Give the application {name}.crt and {name}.key, and then run:\n\n  \
         kelson certs revoke {quoted_path} {name} --older\n  kelson cluster apply {quoted_path}"
    )?)
}

fn revoke(
    root: &str,
    name: &str,
    keeps_present_key: bool,
    output: &mut dyn Write,
) -> Result<(), CommandError> {
    check_client(name).map_err(syntax_error)?;
    let mut directory = open_for_change(root)?;
    let revocation = match keeps_present_key {
        true => revocation::revoke_older(&mut directory, name)?,
        false => revocation::revoke(&mut directory, name)?,
    };
    scripts::warn_of_unchecked(&directory);
    directory.commit()?;
    let quoted_path = printable(&shell_word(root));
    if let Some(until) = revocation.incomplete_until {
        say(&format!(
            "warning: the cluster directory has no record of the certificates that an older release or \
             another program issued. If {name} had one that was renewed or deleted, it is NOT revoked, and \
             may be valid until {}. To be sure that the client is locked out, run 'kelson cluster rotate-ca \
             {quoted_path}'\n",
            until.date()
        ));
    }
    writeln!(output, "Certificates of {name} on the revocation list: {}.", revocation.count)?;
    match revocation.successor.map(|stem| printable(&stem)) {
        Some(stem) => writeln!(
            output,
            "The 'kelson cluster' commands need {stem}.crt, so it was issued again with a new {stem}.key. \
             Replace any copies of both."
        )?,
        None if keeps_present_key => writeln!(output, "{name}.key stays valid.")?,
        None => writeln!(output, "For a new key, run 'kelson certs client {quoted_path} {name}'.")?,
    }
    Ok(writeln!(
        output,
        "\n\
         The members do not have the new list yet. Next, deploy it:\n\
         \n  kelson cluster apply {quoted_path}"
    )?)
}

fn add_member(root: &str, operand: &str, output: &mut dyn Write) -> Result<(), CommandError> {
    let member = MemberAddress::parse(operand).map_err(syntax_error)?;
    let name = &member.name;
    let mut directory = open_for_change(root)?;
    if directory.has(name) {
        return Err(anyhow!("{} exists; choose another name", directory.show(name)).into());
    }
    let model = members::add(&mut directory, &member, &[])?;
    scripts::warn_of_unchecked(&directory);
    directory.commit()?;
    Ok(write!(
        output,
        "Prepared {name} with the settings of {model}.\n\nNext, add it to the running cluster:\n\n  \
         kelson cluster add {quoted_path} {name}\n",
        model = printable(&model),
        quoted_path = printable(&shell_word(root)),
    )?)
}
