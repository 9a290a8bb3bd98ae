//! [`ServerNames`]: `--tls-san`, the further names and addresses under which clients reach the members.
//!
//! The certificates are the only record of those names. A renewal keeps them, and a new member gets those
//! that all others have.

use anyhow::anyhow;
use clap::Args;
use kelson_commands::common::values::{invalid, items};

use super::certificate::Certificate;
use super::directory::Directory;
use super::environment::PEER_URLS;
use super::names::Address;
use super::settings;
use kelson_commands::common::output::CommandError;

/// The flag that [`ServerNames`] reads.
#[derive(Args)]
pub struct TlsSan {
    /// An additional host name or address for the server certificates of all members or of one, such as that
    /// of a load balancer. The flag can be repeated.
    #[arg(long, value_name = "[MEMBER=]NAME")]
    pub(super) tls_san: Vec<String>,
}

/// The values of `--tls-san`, each with the member that it is limited to.
#[derive(Default)]
pub(crate) struct ServerNames(Vec<(Option<String>, Address)>);

impl ServerNames {
    /// Reads the flag. It may name only `members`.
    pub(crate) fn of(flag: &TlsSan, members: &[String]) -> Result<Self, CommandError> {
        let parse = |text: &str| match text.split_once('=') {
            Some((member, _)) if !members.iter().any(|known| known == member) => {
                Err(anyhow!("expected one of {} before the =", members.join(", ")))
            }
            Some((member, name)) => Ok((Some(member.to_owned()), Address::parse(name)?)),
            None => Ok((None, Address::parse(text)?)),
        };
        let names = items(&flag.tls_san).into_iter();
        let names = names.map(|text| parse(&text).map_err(|cause| invalid("--tls-san", &text, &cause)));
        Ok(Self(names.collect::<Result<_, _>>()?))
    }

    /// Returns the names that are meant for `member`.
    pub(crate) fn for_member(&self, member: &str) -> Vec<Address> {
        let entries = self.0.iter().filter(|(only, _)| only.as_ref().is_none_or(|only| only == member));
        entries.rev().map(|(_, name)| name.clone()).collect()
    }
}

/// Returns the names that the server certificates of all `chosen` members have besides their own addresses.
pub(super) fn shared_by(
    directory: &Directory,
    chosen: impl Fn(&str) -> bool,
) -> anyhow::Result<Vec<Address>> {
    let mut shared_names: Option<Vec<Address>> = None;
    for member in directory.members()?.iter().filter(|member| chosen(member)) {
        let peer_urls = settings::of_member(directory, member)?.remove(PEER_URLS).unwrap_or_default();
        // A directory for a CA of the user's own may lack the file.
        let chain = Certificate::read_any(directory, &format!("{member}/server.crt"))?;
        let Some(names) = chain.first().map(Certificate::names) else {
            continue;
        };
        // The first name is the common name, which is not an address.
        let mut names: Vec<_> = names.iter().skip(1).filter_map(|name| Address::parse(name).ok()).collect();
        names.retain(|name| !peer_urls.contains(&format!("//{name}:")));
        names.retain(|name| shared_names.as_ref().is_none_or(|shared_names| shared_names.contains(name)));
        shared_names = Some(names);
    }
    Ok(shared_names.unwrap_or_default())
}
