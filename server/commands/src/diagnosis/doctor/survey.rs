//! [`ClusterReports`]: the status reports of all members that can be reached.

use futures::future::join_all;
use kelson_shared::config::urls::Url;
use kelson_shared::status::report::{Member, Report};
use kelson_shared::status::wait::Wait;

use crate::diagnosis::status::client::{NoReport, Reports, parse};
use crate::diagnosis::status::members::{MEMBERS_MAX, Missing, fetch, fetch_from_member, ids};

/// What the members have said.
#[derive(Default)]
pub(super) struct ClusterReports {
    /// One for each member that has responded.
    pub reports: Vec<Report>,
    /// The given endpoints that have not responded, and why.
    pub failed_endpoints: Vec<(Url, String)>,
    /// Pairs of given endpoints at which different processes have the same cluster id and member id.
    pub twins: Vec<(Url, Url)>,
    pub waiting: Vec<Waiting>,
    /// The listed members without a report, and why.
    pub unchecked: Vec<(Member, String)>,
}

/// A member that does not serve yet.
pub(super) struct Waiting {
    pub url: Url,
    /// `None` if no report lists a member at `url`.
    pub member_id: Option<String>,
    pub wait: Wait,
}

/// Asks `endpoints`, and then the other members at the URLs that they advertise. Last, it has each member
/// dial its peers.
pub(super) async fn survey(reports: &Reports, endpoints: &[Url]) -> ClusterReports {
    // The URL that has given each report.
    let mut report_urls = Vec::<Url>::new();
    let mut survey = ClusterReports::default();
    for (url, report) in
        endpoints.iter().zip(join_all(endpoints.iter().map(|url| fetch(reports, url, ""))).await)
    {
        match report {
            Ok(report) => match survey.index_of_same_member(&report) {
                // One member can have several URLs, but only one name.
                Some(index) if survey.reports[index].name == report.name => {}
                Some(index) => survey.twins.push((report_urls[index].clone(), url.clone())),
                None => {
                    survey.reports.push(report);
                    report_urls.push(url.clone());
                }
            },
            Err(NoReport::Waits(wait)) => {
                survey.waiting.push(Waiting { url: url.clone(), member_id: None, wait: *wait })
            }
            Err(cause) => survey.failed_endpoints.push((url.clone(), cause.to_string())),
        }
    }
    let Some(newest) = survey.newest() else {
        return survey;
    };
    let cluster_id = newest.cluster_id.clone();
    let mut remaining_members = newest.members.clone();
    remaining_members.retain(|member| survey.reports.iter().all(|report| report.member_id != member.id));
    remaining_members.truncate(MEMBERS_MAX);
    let results =
        join_all(remaining_members.iter().map(|member| fetch_from_member(reports, &cluster_id, member, "")))
            .await;
    for (member, report) in remaining_members.into_iter().zip(results) {
        match report {
            Ok((report, _)) if survey.index_of_same_member(&report).is_some() => {}
            Ok((report, url)) => {
                survey.reports.push(report);
                report_urls.push(url);
            }
            Err(Missing::Waits(url, wait)) => {
                survey.waiting.retain(|given| given.url != *url);
                survey.waiting.push(Waiting { url: *url, member_id: Some(member.id), wait: *wait });
            }
            Err(Missing::Failed(cause)) => survey.unchecked.push((member, cause)),
        }
    }
    let reports_with_urls = survey.reports.iter_mut().zip(&report_urls);
    join_all(reports_with_urls.map(|(report, url)| add_test_dials(reports, url, report))).await;
    survey.reports.sort_by(|one, other| one.name.cmp(&other.name));
    survey
}

impl ClusterReports {
    /// Returns the index of the collected report that has the same cluster id and member id as `report`.
    fn index_of_same_member(&self, report: &Report) -> Option<usize> {
        self.reports.iter().position(|other| ids(other) == ids(report))
    }

    /// Returns the report of the member that is furthest ahead, among those with a leader if there are any.
    fn newest(&self) -> Option<&Report> {
        self.reports.iter().max_by_key(|report| (report.leader_id().is_some(), report.term, report.revision))
    }
}

/// Has the member at `url` dial its peers, and adds the failures to its `report`. This is a request of its
/// own, so that a dial which outlasts `--command-timeout` does not cost the report.
async fn add_test_dials(reports: &Reports, url: &Url, report: &mut Report) {
    let response = reports.with_query(url, "dial=true").await;
    // After a failed request, `failed_dials` is `None`, which means "not tested" and not "no failures".
    let dial_report = response.ok().and_then(|body| parse(&body).ok());
    // A load balancer may have chosen another member.
    let dial_report = dial_report.filter(|dial_report| ids(dial_report) == ids(report));
    report.failed_dials = dial_report.and_then(|dial_report| dial_report.failed_dials);
}
