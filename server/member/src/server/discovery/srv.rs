//! `--discovery-srv`: the members are the targets of the SRV records `_etcd-server-ssl._tcp` and
//! `_etcd-server._tcp`.
//!
//! etcd leaves out a target that does not resolve, so that members can found different clusters. Here every
//! target counts.
//!
//! `--discovery-srv-name=blue` selects `_etcd-server-ssl-blue` and `_etcd-server-blue`, and the search list
//! of `/etc/resolv.conf` applies. With `--initial-cluster-state=existing`, the records name the peers to
//! join.

use std::collections::BTreeSet;
use std::time::Duration;

use kelson_shared::base::blocking::spawn_blocking;
use kelson_shared::config::Config;
use kelson_shared::config::srv::look_up;
use kelson_shared::config::urls::{Url, same_endpoints};
use tokio::time::Instant;
use tracing::warn;

use crate::server::decision::RESOLVE_TIMEOUT;

/// Pause between two attempts.
const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// Time limit for repeating a lookup of which one query has failed. Without the limit, a name server that
/// drops that query would double the time of the first start.
const REPEAT_TIMEOUT: Duration = Duration::from_secs(1);

/// Returns the members of `domain`. It waits for this member's record, for as long as for its names to
/// resolve.
pub(super) async fn members(config: &Config, domain: &str, suffix: &str) -> Result<String, String> {
    let deadline = Instant::now() + RESOLVE_TIMEOUT;
    loop {
        match attempt(config, domain, suffix).await {
            Err(error) if Instant::now() < deadline => warn!(error, "failed to resolve during SRV discovery"),
            outcome => return outcome,
        }
        tokio::time::sleep(RETRY_PAUSE).await;
    }
}

/// Calls `look_up`, and calls it again if only one of its queries has succeeded. The name server may have
/// started between the two, and a partial list would found another cluster.
async fn look_up_whole<F>(mut look_up: impl FnMut() -> F) -> Result<(BTreeSet<Url>, Vec<String>), String>
where
    F: Future<Output = Result<(Vec<Url>, Vec<String>), String>>,
{
    let (urls, mut failures) = look_up().await?;
    let mut urls: BTreeSet<_> = urls.into_iter().collect();
    if !urls.is_empty()
        && !failures.is_empty()
        && let Ok(repeated) = tokio::time::timeout(REPEAT_TIMEOUT, look_up()).await
    {
        let further;
        (further, failures) = repeated?;
        urls.extend(further);
    }
    Ok((urls, failures))
}

async fn attempt(config: &Config, domain: &str, suffix: &str) -> Result<String, String> {
    let (urls, mut failures) = look_up_whole(|| look_up("etcd-server", suffix, domain)).await?;
    let (name, own) = (config.name.clone(), config.cluster.advertise_peer_urls.clone());
    let members = spawn_blocking(move || label(&name, &own, &urls)).await;
    let Some(members) = members.map_err(|error| error.to_string())? else {
        failures.insert(0, format!("cannot find local etcd member {:?} in SRV records", config.name));
        return Err(failures.join("; "));
    };
    // Some name servers refuse a name that they do not have.
    for error in failures {
        warn!(error, "failed to resolve during SRV discovery");
    }
    Ok(members)
}

/// Returns `urls` as `name=url,...`, where each other member is named after its URL; `None` if none is among
/// `own`. It blocks on name resolution.
fn label(name: &str, own: &[Url], urls: &BTreeSet<Url>) -> Option<String> {
    let is_own = |url: &Url| {
        let is_same = |own| same_endpoints(std::slice::from_ref(own), std::slice::from_ref(url));
        own.iter().any(|own| is_same(own).unwrap_or(false))
    };
    let (ours, others): (Vec<_>, Vec<_>) = urls.iter().partition(|url| is_own(url));
    let entries = ours.iter().map(|url| format!("{name}={url}"));
    let entries: Vec<_> = entries.chain(others.iter().map(|url| format!("{url}={url}"))).collect();
    (!ours.is_empty()).then(|| entries.join(","))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_partial_lookup_is_completed_unless_the_name_server_hangs() {
        let url = |text| vec![Url::parse(text).unwrap()];
        for (delay_ms, expected) in [(10, (2, 0)), (10_000, (1, 1))] {
            let mut answers =
                vec![(url("https://a:2380"), vec![]), (url("http://b:2380"), vec!["no answer".to_owned()])];
            let (urls, failures) = look_up_whole(|| {
                let answer = answers.pop().unwrap();
                async move {
                    tokio::time::sleep(Duration::from_millis(delay_ms)).await;
                    Ok(answer)
                }
            })
            .await
            .unwrap();
            assert_eq!((urls.len(), failures.len()), expected);
        }
    }
}
