//! `kelson shrink`: removes the members that a smaller cluster no longer has, before their machines or pods are stopped.
//!
//! The Helm chart runs it around every upgrade. So it succeeds if there is nothing to remove, also while the cluster is down,
//! because that upgrade may be the repair.

use std::process::ExitCode;
use std::time::Duration;

use kelson_proto::etcdserverpb as pb;
use kelson_proto::etcdserverpb::cluster_client::ClusterClient;
use tokio::time::Instant;

use crate::client::{Client, cause};
use crate::command::{self, print};
use crate::config::flags::go_value::parse_duration;
use crate::config::flags::parse::GrammarError;
use crate::config::urls::Url;
use crate::connection_flags::{self, ConnectionFlags, invalid, value_of};
use crate::key_text::printable;

const USAGE: &str = "Usage: kelson shrink --peer-urls URLS [flags]
  Remove each member that has one of these peer URLs, one at a time, and as soon as that is safe. Exits with 0 once
  none is left, or if the cluster cannot be asked and none of their host names exists.

  --peer-urls ''                      Peer URLs, separated by commas. Those of no member are ignored.
  --timeout '2m'                      How long to keep trying.
  --endpoints '127.0.0.1:2379'        Client URLs of members that stay, separated by commas.
";

/// Pause between two attempts. A member must have been connected for 5 s to count towards the remaining quorum.
const RETRY_PAUSE: Duration = Duration::from_secs(1);

struct Options {
    connection: ConnectionFlags,
    peer_urls: Vec<Url>,
    timeout: Duration,
}

/// Runs the subcommand with the `arguments` after its name.
pub fn run(arguments: &[String]) -> ExitCode {
    let options = connection_flags::parse(arguments, &["peer-urls", "timeout"])
        .and_then(|flags| read(|name| value_of(&flags, name)).map_err(GrammarError::Value));
    command::run("shrink", USAGE, options, |options| {
        shrink(&options).map(|()| ExitCode::SUCCESS)
    })
}

fn read(text: impl Fn(&str) -> Option<String>) -> Result<Options, String> {
    let peer_urls = text("peer-urls").ok_or("--peer-urls is required")?;
    let timeout = parse_duration(&text("timeout").unwrap_or_else(|| "2m".to_owned()));
    Ok(Options {
        peer_urls: Url::parse_list(&peer_urls).map_err(invalid("peer-urls"))?,
        timeout: timeout.map_err(invalid("timeout"))?.length(),
        connection: ConnectionFlags::new(text)?.with_password()?,
    })
}

#[expect(
    clippy::disallowed_methods,
    reason = "the command has no runtime between its calls"
)]
fn shrink(options: &Options) -> Result<(), String> {
    let began = Instant::now();
    loop {
        let cause = match remove_one(options) {
            Ok(Some(removed)) => {
                print(&format!(
                    "removed member {:x} {}\n",
                    removed.id,
                    printable(&removed.name)
                ))?;
                continue;
            }
            Ok(None) => return print("no member has these peer URLs\n"),
            Err(Failure::Unlisted(cause)) if options.peer_urls.iter().all(is_absent) => {
                return print(&format!(
                    "none of these hosts exists, and the cluster cannot be asked: {}\n",
                    printable(&cause)
                ));
            }
            Err(Failure::Unlisted(cause) | Failure::Refused(cause)) => cause,
        };
        if began.elapsed() >= options.timeout {
            return Err(format!("cannot remove the members, so do not stop them: {cause}"));
        }
        std::thread::sleep(RETRY_PAUSE);
    }
}

enum Failure {
    /// It is not known which members there are.
    Unlisted(String),
    /// The cluster has one of the members, and has not removed it.
    Refused(String),
}

/// Removes the first of the members whose removal the cluster allows. Returns it, or `None` if none is left.
fn remove_one(options: &Options) -> Result<Option<pb::Member>, Failure> {
    let client = Client::connect(&options.connection).map_err(Failure::Unlisted)?;
    let mut cluster = ClusterClient::new(client.channel.clone());
    let list = cluster.member_list(client.request(pb::MemberListRequest { linearizable: true }));
    let list = client
        .call(client.timeout, list)
        .map_err(|status| Failure::Unlisted(cause(&status)))?;
    let is_named = |url: &String| options.peer_urls.iter().any(|named| named.as_str() == url);
    let members = list.into_inner().members.into_iter();
    let (surplus, staying): (Vec<_>, Vec<_>) =
        members.partition(|member| member.peer_ur_ls.iter().any(is_named));
    if !surplus.is_empty()
        && staying
            .iter()
            .all(|member| member.is_learner || member.name.is_empty())
    {
        return Err(Failure::Refused("no running voter would be left".to_owned()));
    }
    let mut outcome = Ok(None);
    for member in surplus {
        let removal = cluster.member_remove(client.request(pb::MemberRemoveRequest { id: member.id }));
        match client.call(client.timeout, removal) {
            Ok(_) => return Ok(Some(member)),
            Err(status) => {
                outcome = Err(Failure::Refused(format!(
                    "member {:x}: {}",
                    member.id,
                    cause(&status)
                )))
            }
        }
    }
    outcome
}

/// Whether the resolver says that the host of `url` does not exist, as opposed to failing.
fn is_absent(url: &Url) -> bool {
    let found = dns_lookup::getaddrinfo(Some(url.host()), None, None);
    url.is_tcp() && found.is_err_and(|error| matches!(error.kind(), dns_lookup::LookupErrorKind::NoName))
}
