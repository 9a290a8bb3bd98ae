//! `kelson init` and `kelson certs`: write and maintain the directory from which a secured cluster is
//! deployed.
//!
//! The directory is laid out as `docs/production.md` describes, and the commands learn the cluster from its
//! certificates and its `kelson.env` files. They contact nothing. `certs` also works on a directory that was
//! made with OpenSSL, as the manual of 0.6.0 described.
//!
//! `names.rs` checks what the user types, `authority.rs` issues certificates, and `environment.rs` writes
//! settings. `env_file.rs` reads and edits a `kelson.env`, and `cluster_env.rs` does so for `cluster.env`.
//! `members.rs` changes which members the directory has, `revocation.rs` revokes a client, `peer_list.rs` a
//! member, and `rotation/` replaces the CAs. `trust_log.rs` records such changes, `contradictions.rs` checks
//! the files against that record, and `pull/` merges the files of the machines into the directory.
//! `settings.rs` reads a member's settings from all of their sources, and `static_pod.rs` has the rules for
//! those of kubeadm's pod. `directory.rs` applies all changes of a command or none, and never loses a key.

pub(crate) mod archive;
mod authority;
pub(crate) mod backup_key;
pub(crate) mod certificate;
pub mod certs;
pub(crate) mod clients;
pub(crate) mod cluster_env;
pub(crate) mod contradictions;
pub(crate) mod data_keys;
pub(crate) mod digest;
pub(crate) mod directory;
pub(crate) mod env_file;
pub(crate) mod environment;
pub(crate) mod gitignore;
pub mod init;
pub(crate) mod members;
pub(crate) mod names;
pub(crate) mod peer_list;
pub(crate) mod pull;
pub(crate) mod renewal;
pub(crate) mod revocation;
pub(crate) mod rotation;
pub(crate) mod scripts;
pub(crate) mod secrets;
pub(crate) mod server_names;
pub(crate) mod settings;
pub(crate) mod static_pod;
#[cfg(test)]
pub(crate) mod testing;
pub(crate) mod trust_log;

use kelson_commands::common::output::CommandError;

/// Reports `error` with its causes as a mistake in the command line, which has an exit code of its own.
pub(super) fn syntax_error(error: anyhow::Error) -> CommandError {
    CommandError::Syntax(format!("{error:#}"))
}

/// Returns a line for each of `rows`, in aligned columns.
pub(crate) fn table(rows: impl Iterator<Item = [String; 3]>) -> Vec<String> {
    let rows = Vec::from_iter(rows);
    let [first, second] = [0, 1].map(|column| rows.iter().map(|row| row[column].len()).max().unwrap_or(0));
    rows.iter().map(|[one, two, rest]| format!("{one:first$}  {two:second$}  {rest}")).collect()
}
