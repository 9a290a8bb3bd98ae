//! [`Load`]: the clients and the reads of one member. Each member knows only its own, so `kelson status` asks
//! them all. With `-w json`, it adds the results to the report as `loads`.

use std::time::Duration;

use futures::StreamExt;
use futures::future::join_all;
use futures::stream::FuturesUnordered;
use kelson_shared::status::report::{Breakdown, Clients, Member, Report};
use serde::Serialize;
use tokio::time::timeout;

use super::client::{NoReport, Reports};
use super::members::{MEMBERS_MAX, Missing, fetch, fetch_from_member, ids};

/// Time for another member to respond at its own URLs, and again at the given endpoints. It is shorter than
/// `--command-timeout`, because the report that has already arrived waits for it.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(3);

/// The clients and reads of one member. `kelson status -w json` adds one to `loads` for each member that
/// serves clients.
#[derive(Default, Serialize)]
pub(super) struct Load {
    pub member_id: String,
    /// Why the member gave no report. The other fields are empty then.
    pub error: Option<String>,
    pub clients: Option<Clients>,
    pub reads: Breakdown,
    /// The time that `reads` covers.
    pub reads_seconds: u64,
}

impl Load {
    fn of(report: &Report) -> Self {
        Self {
            member_id: report.member_id.clone(),
            error: None,
            clients: report.clients.clone(),
            reads: report.reads.clone(),
            reads_seconds: report.writes_seconds,
        }
    }
}

/// Returns the load of each member that `first` lists, with the reads below `prefix`. A witness, which has no
/// clients, is left out unless it has written `first`.
pub(super) async fn of_all(reports: &Reports, first: &Report, prefix: &str) -> Vec<Load> {
    let load_of = async |member: &Member| {
        let asked = ask(reports, first, member, prefix).await;
        asked.unwrap_or_else(|error| Load {
            member_id: member.id.clone(),
            error: Some(error),
            ..Load::default()
        })
    };
    let others = (first.members.iter()).filter(|member| member.id != first.member_id && !member.is_witness);
    let others = join_all(others.take(MEMBERS_MAX).map(load_of)).await;
    std::iter::once(Load::of(first)).chain(others).collect()
}

/// Asks `member` at its advertised URLs, and then looks for it among the given endpoints.
async fn ask(reports: &Reports, first: &Report, member: &Member, prefix: &str) -> Result<Load, String> {
    // Waiting for a dead host would delay the report during an incident.
    if !member.is_connected {
        return Err("it is unreachable".to_owned());
    }
    let is_of_member = |report: &Report| ids(report) == (&first.cluster_id, &member.id);
    let advertised = fetch_from_member(reports, &first.cluster_id, member, prefix);
    let error = match timeout(RESPONSE_TIMEOUT, advertised).await {
        Ok(Ok((report, _))) if is_of_member(&report) => return Ok(Load::of(&report)),
        Ok(Ok((_, url))) => format!("{url} leads to another cluster"),
        Ok(Err(Missing::Waits(_, wait))) => return Err(NoReport::Waits(wait).to_string()),
        Ok(Err(Missing::Failed(cause))) => cause,
        Err(_) => format!("no response within {RESPONSE_TIMEOUT:?}"),
    };
    let given = |url| timeout(RESPONSE_TIMEOUT, fetch(reports, url, prefix));
    let mut responses: FuturesUnordered<_> = reports.endpoints().iter().map(given).collect();
    while let Some(response) = responses.next().await {
        if let Ok(Ok(report)) = response
            && is_of_member(&report)
        {
            return Ok(Load::of(&report));
        }
    }
    Err(error)
}
