//! Keeps a member from joining with less than its peers have: without their settings, or without encryption.
//!
//! Once the startup decision is to join, and before the member receives any data, [`check`] asks the voters.
//!
//! * A static pod without settings copies those of a voter, and its process starts again with them.
//! * Any member without a key waits while a voter encrypts. A key file that says `plaintext` counts as a key,
//!   so the operator can state that plaintext is intended.
//!
//! Keys and credentials cross a connection only if both ends are authenticated. The joiner must have verified
//! the voter's certificate, and its own certificate must name the host of a current member's peer URL. A
//! certificate from the peer CA is not enough, because kubeadm's one CA also signs its clients. Any other
//! connection carries only the quota and the limits.
//!
//! Voters of the previous release reveal nothing, so a member joins them as it is. `survey.rs` asks, and
//! `respond.rs` responds.

mod respond;
mod survey;

use kelson_raft::network::transport::Transport;
use kelson_shared::base::blocking::spawn_blocking;
use kelson_shared::base::encryption::KeySource;
use kelson_shared::config::Config;
use kelson_shared::config::inheritance::Offer;
use kelson_shared::status::wait::Reason;
use kelson_shared::tls::inquiry::Subject;
use prost::Message;
use tracing::{info, warn};

pub(super) use self::respond::respond;

/// Why a joiner gets only the quota and the limits.
const ONLY_BETWEEN_MEMBERS: &str = "keys and credentials are copied only over https with --peer-trusted-ca-file, \
    and only to a peer certificate that names the host of this member's peer URL";

/// The way out if no voter can give its settings, as when the quorum needs this very member.
const BY_HAND: &str = "If that lasts, copy the directory of kelson.env from another node, delete ETCD_NAME and \
    ETCD_INITIAL_CLUSTER from that file, and restart this member";

/// A member's response to an inquiry. It has no `Debug`, because it holds keys.
#[derive(Clone, PartialEq, Message)]
#[prost(skip_debug)]
struct Response {
    #[prost(fixed64, tag = "1")]
    cluster_id: u64,
    #[prost(bool, tag = "2")]
    is_voter: bool,
    /// Whether it encrypts new data.
    #[prost(bool, tag = "3")]
    encrypts: bool,
    /// The peer URLs of all voters.
    #[prost(string, repeated, tag = "4")]
    voter_urls: Vec<String>,
    /// Its quota, or the largest number if it has none.
    #[prost(uint64, tag = "5")]
    quota_bytes: u64,
    /// Its settings, if they were asked for and it has any.
    #[prost(message, optional, tag = "6")]
    offer: Option<Offer>,
    /// Why it cannot give its settings now.
    #[prost(string, optional, tag = "7")]
    obstacle: Option<String>,
}

/// What a member does that is about to join.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    Join,
    /// Its settings have changed, so its process must start again.
    Restart,
    Wait(Reason, String),
}

/// Asks the voters of the cluster `cluster_id`, which it finds through `urls`, and copies their settings if
/// this member needs them.
pub(super) async fn check(
    config: &Config,
    transport: &dyn Transport,
    cluster_id: u64,
    urls: Vec<String>,
) -> Verdict {
    let has_key = config.storage.keys != KeySource::None;
    let subject = match config.settings_directory {
        Some(_) => Subject::Settings,
        None if has_key => return Verdict::Join,
        None => Subject::Encryption,
    };
    let voters = match survey::voters(config, transport, subject, cluster_id, urls).await {
        Ok(voters) => voters,
        Err(cause) => return Verdict::Wait(Reason::Joining, format!("cannot ask the voters yet ({cause})")),
    };
    let encrypting_url = voters.iter().find(|(_, voter)| voter.encrypts && !has_key).map(|(url, _)| url);
    let mut hint = String::new();
    if let Some(directory) = config.settings_directory.clone() {
        match newest_offer(&voters) {
            // A partial copy would count as this member's own settings, and so block the whole one.
            Some((_, offer)) if offer.is_partial && encrypting_url.is_some() => {
                hint = format!(". It cannot get the key from its peers: {ONLY_BETWEEN_MEMBERS}");
            }
            Some((url, offer)) => {
                let copy = offer.clone();
                let accepted = spawn_blocking(move || directory.accept(&copy)).await;
                match accepted.unwrap_or_else(|error| Err(error.to_string())) {
                    Ok(true) => {
                        log_copy(url, offer);
                        return Verdict::Restart;
                    }
                    Ok(false) => {}
                    Err(cause) => return no_settings(url, &cause),
                }
            }
            None => {
                if let Some((url, cause)) =
                    voters.iter().find_map(|(url, voter)| Some((url, voter.obstacle.as_ref()?)))
                    && spawn_blocking(move || directory.is_empty()).await.unwrap_or(true)
                {
                    return no_settings(url, &format!("{cause}. {BY_HAND}"));
                }
            }
        }
    }
    match encrypting_url {
        None => Verdict::Join,
        Some(url) => Verdict::Wait(
            Reason::NoKey,
            format!(
                "the voter {url} encrypts its data, and this member has no key, so it would store that data in \
                 plaintext. Restart it with --encryption-key-file or --encryption-key-command. If plaintext is \
                 intended, put the word `plaintext` into the key file{hint}"
            ),
        ),
    }
}

/// Returns the settings to copy, with the URL of their voter. The voters differ during a rollout, or if one
/// has missed a change.
///
/// Encryption comes first, because plaintext cannot be taken back. Settings that may still be rolled back
/// come after the others. Among equally new ones the largest quota wins, because a member whose quota is too
/// small makes the whole cluster read-only.
fn newest_offer(voters: &[(String, Response)]) -> Option<(&str, &Offer)> {
    let offers = voters.iter().filter_map(|(url, voter)| Some((url.as_str(), voter, voter.offer.as_ref()?)));
    let newest = offers.max_by_key(|(url, voter, offer)| {
        (
            voter.encrypts,
            !offer.is_partial,
            offer.is_settled,
            offer.changes,
            voter.quota_bytes,
            offer.variables.len(),
            *url,
        )
    });
    newest.map(|(url, _, offer)| (url, offer))
}

fn no_settings(url: &str, cause: &str) -> Verdict {
    Verdict::Wait(Reason::NoSettings, format!("cannot copy the settings of {url}: {cause}"))
}

fn log_copy(peer: &str, offer: &Offer) {
    if offer.is_partial {
        warn!(
            peer,
            "copied only the quota and the limits of a peer, because {ONLY_BETWEEN_MEMBERS}. To give this member \
             the other settings, run `kelson cluster pull` and `kelson cluster apply`"
        );
    } else {
        info!(peer, "copied the settings of a peer; starting again with them");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn voter(encrypts: bool, is_settled: bool, changes: u64, quota_bytes: u64) -> Response {
        let offer = Offer { is_settled, changes, ..Offer::default() };
        Response { encrypts, quota_bytes, offer: Some(offer), ..Response::default() }
    }

    #[test]
    fn of_voters_that_differ_the_safest_and_newest_is_copied() {
        for (better, worse) in [
            (voter(false, false, 0, 1), Response::default()),
            (voter(true, false, 0, 1), voter(false, true, 1, 2)),
            (voter(false, true, 0, 1), voter(false, false, 1, 2)),
            (voter(false, true, 1, 1), voter(false, true, 0, 2)),
            (voter(false, true, 0, 2), voter(false, true, 0, 1)),
        ] {
            let voters = [("better".to_owned(), better), ("worse".to_owned(), worse)];
            assert_eq!(newest_offer(&voters).unwrap().0, "better");
        }
    }
}
