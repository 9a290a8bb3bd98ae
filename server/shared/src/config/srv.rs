//! The URLs in SRV records, for `--discovery-srv` of a member and of a command.

use super::urls::Url;
use crate::base::socket::dns;

/// Returns the URLs in the SRV records of `service`, with TLS and then without, and the failures of the two
/// queries.
pub async fn look_up(service: &str, suffix: &str, domain: &str) -> Result<(Vec<Url>, Vec<String>), String> {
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
