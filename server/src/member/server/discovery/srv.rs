//! `--discovery-srv`: the members are the targets of the SRV records `_etcd-server-ssl._tcp` and `_etcd-server._tcp`.
//!
//! etcd leaves out a target that does not resolve, so that members can found different clusters. Here every target counts.

use std::collections::BTreeSet;
use std::time::Duration;

use tokio::time::Instant;
use tracing::warn;

use crate::base::blocking::spawn_blocking;
use crate::base::socket::dns;
use crate::config::Config;
use crate::config::urls::{Url, same_endpoints};
use crate::member::server::decision::RESOLVE_TIMEOUT;

/// Pause between two attempts.
const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// Returns the members of `domain`. It waits for this member's record, for as long as for its names to resolve.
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

/// Returns the URLs in the SRV records of `service`, with TLS and then without, and the failures of the two queries.
pub(crate) async fn look_up(
    service: &str,
    suffix: &str,
    domain: &str,
) -> Result<(Vec<Url>, Vec<String>), String> {
    let (mut urls, mut failures) = (Vec::new(), Vec::new());
    for (scheme, ssl) in [("https", "-ssl"), ("http", "")] {
        let name = format!("_{service}{ssl}{suffix}._tcp.{domain}");
        let targets = dns::services(&name).await.unwrap_or_else(|error| {
            failures.push(format!("error querying DNS SRV records for {name}: {error}"));
            Vec::new()
        });
        // The target `.` says that there is no such service (RFC 2782).
        for dns::Target { host, port } in targets.into_iter().filter(|target| !target.host.is_empty()) {
            if host.contains([',', '=']) {
                return Err(format!("{name} has the invalid target {host:?}"));
            }
            urls.push(Url::parse(&format!("{scheme}://{host}:{port}"))?);
        }
    }
    Ok((urls, failures))
}

async fn attempt(config: &Config, domain: &str, suffix: &str) -> Result<String, String> {
    let (urls, mut failures) = look_up("etcd-server", suffix, domain).await?;
    let mut urls = BTreeSet::from_iter(urls);
    if !urls.is_empty() && !failures.is_empty() {
        // The name server may have started between the two queries. A partial list would found another cluster.
        let further;
        (further, failures) = look_up("etcd-server", suffix, domain).await?;
        urls.extend(further);
    }
    let (name, own) = (config.name.clone(), config.cluster.advertise_peer_urls.clone());
    let members = spawn_blocking(move || label(&name, &own, &urls)).await;
    let Some(members) = members.map_err(|error| error.to_string())? else {
        failures.insert(
            0,
            format!("cannot find local etcd member {:?} in SRV records", config.name),
        );
        return Err(failures.join("; "));
    };
    // Some name servers refuse a name that they do not have.
    for error in failures {
        warn!(error, "failed to resolve during SRV discovery");
    }
    Ok(members)
}

/// Returns `urls` as `name=url,...`, where each other member is named after its URL; `None` if none is among `own`. It blocks
/// on name resolution.
fn label(name: &str, own: &[Url], urls: &BTreeSet<Url>) -> Option<String> {
    let is_own = |url: &Url| {
        let is_same = |own| same_endpoints(std::slice::from_ref(own), std::slice::from_ref(url));
        own.iter().any(|own| is_same(own).unwrap_or(false))
    };
    let (ours, others): (Vec<_>, Vec<_>) = urls.iter().partition(|url| is_own(url));
    let entries = ours.iter().map(|url| format!("{name}={url}"));
    let entries: Vec<_> = entries
        .chain(others.iter().map(|url| format!("{url}={url}")))
        .collect();
    (!ours.is_empty()).then(|| entries.join(","))
}
