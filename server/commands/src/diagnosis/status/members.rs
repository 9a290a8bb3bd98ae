//! Fetches the report of a member that another report lists, at the client URLs that it advertises.
//!
//! If all given endpoints use TLS, only URLs with TLS are called.

use kelson_shared::config::urls::Url;
use kelson_shared::status::report::{Member, Report};
use kelson_shared::status::wait::Wait;

use super::client::{NoReport, Reports, parse};

/// Most members that are asked, whatever a report lists.
pub(crate) const MEMBERS_MAX: usize = 64;
/// Most URLs of one member that are tried.
const URLS_MAX: usize = 4;

/// Why a listed member gave no report.
pub(crate) enum Missing {
    /// It does not serve yet at this URL.
    Waits(Box<Url>, Box<Wait>),
    Failed(String),
}

/// Returns the report of `member` for `prefix`, and the URL that has given it.
pub(crate) async fn fetch_from_member(
    reports: &Reports,
    cluster_id: &str,
    member: &Member,
    prefix: &str,
) -> Result<(Report, Url), Missing> {
    // If all given endpoints use TLS, advertised URLs without TLS are skipped. Otherwise the password could
    // be sent in the clear.
    let needs_tls = reports.endpoints().iter().all(Url::is_tls);
    let mut cause = "it advertises no client URL".to_owned();
    for url in member.client_urls.iter().take(URLS_MAX).filter_map(|url| Url::parse(url).ok()) {
        if needs_tls && !url.is_tls() {
            cause = format!("{url} has no TLS");
            continue;
        }
        cause = match fetch(reports, &url, prefix).await {
            Ok(report) if ids(&report) == (cluster_id, &member.id) => return Ok((report, url)),
            // A restore has given that member's place to one of another cluster, or has forgotten that
            // member.
            Ok(report) if report.cluster_id != cluster_id && has_peer_urls_of(&report, member) => {
                return Ok((report, url));
            }
            Ok(report) => {
                format!("{url} leads to member {} of cluster {}", report.member_id, report.cluster_id)
            }
            Err(NoReport::Waits(wait)) => return Err(Missing::Waits(Box::new(url), wait)),
            Err(cause) => format!("{url}: {cause}"),
        };
    }
    Err(Missing::Failed(cause))
}

/// Returns the cluster id and the member id of the member that has written `report`.
pub(crate) fn ids(report: &Report) -> (&str, &str) {
    (&report.cluster_id, &report.member_id)
}

/// Whether the member that has written `report` has the peer URLs of `member`.
fn has_peer_urls_of(report: &Report, member: &Member) -> bool {
    let mut own = report.members.iter().filter(|listed| listed.id == report.member_id);
    own.any(|own| !own.peer_urls.is_empty() && own.peer_urls == member.peer_urls)
}

/// Returns the report at `url` for `prefix`.
pub(crate) async fn fetch(reports: &Reports, url: &Url, prefix: &str) -> Result<Report, NoReport> {
    parse(&reports.of(url, prefix).await?).map_err(|error| NoReport::Failed(format!("{error:#}")))
}
