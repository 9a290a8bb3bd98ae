//! [`Api`]: calls to the members, with the credentials of the cluster's directory.

use std::time::Duration;

use anyhow::anyhow;
use futures::stream::{FuturesUnordered, StreamExt};
use http::Request;
use kelson_commands::diagnosis::status::client::{NoReport, Reports, TooOld, exchange, parse};
use kelson_proto::etcdserverpb as pb;
use kelson_shared::base::runtime::Runtime;
use kelson_shared::config::urls::Url;
use kelson_shared::rpc::client::{Access, Client, Dialer, ServerHosts, cause};
use kelson_shared::status::report::Report;
use kelson_shared::status::wait::Wait;
use tonic::{Response, Status};

use crate::cluster::desired::Credentials;

/// Time limit of a report or a probe. Each observation of a frozen member takes this long.
const PROBE_TIMEOUT: Duration = Duration::from_secs(4);
/// Time limit of a change of the membership, which exceeds the member's own timeout.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(20);

/// What a running member has answered.
pub(crate) enum Answer {
    /// The member has given its status report.
    Report {
        report: Box<Report>,
        /// Why the member has completed no linearizable read after the report. `None` if it has completed
        /// one.
        failed_read: Option<String>,
    },
    /// The member does not serve yet, and reports what it waits for.
    Waits(Box<Wait>),
    /// The member is running, but TLS has failed or the member has denied the request, for this cause.
    Rejected(String),
    /// The member runs a release whose report cannot be decoded.
    TooOld(TooOld),
    /// The request has failed, for this cause.
    Failed(String),
}

/// The credentials for the members.
pub(crate) struct Api {
    reports: Reports,
    http: Dialer,
    grpc: Dialer,
    /// See [`Credentials::missing_file`].
    missing_file: Option<String>,
}

impl Api {
    /// Reads the certificates.
    pub(crate) fn new(credentials: &Credentials) -> anyhow::Result<Self> {
        let access = &credentials.access;
        let with_timeout = |timeout| Access { timeout, ..access.clone() };
        Ok(Self {
            reports: Reports::new(&with_timeout(PROBE_TIMEOUT))?,
            http: Dialer::for_http(access).map_err(anyhow::Error::msg)?,
            grpc: Dialer::for_grpc(&with_timeout(CHANGE_TIMEOUT)).map_err(anyhow::Error::msg)?,
            missing_file: credentials.missing_file.clone(),
        })
    }

    /// Sets the hosts for which the certificate at each URL must be valid.
    pub(crate) fn set_server_hosts(&mut self, server_hosts: &ServerHosts) {
        self.reports.set_server_hosts(server_hosts.clone());
        self.http.set_server_hosts(server_hosts.clone());
        self.grpc.set_server_hosts(server_hosts.clone());
    }

    /// Asks one member at all of `routes` at once. One route is the member's own URL, and any other is a
    /// tunnel through ssh. Returns the first answer, and the route that has given it.
    pub(crate) fn ask<'a>(&self, routes: &[&'a Url]) -> (Answer, Option<&'a Url>) {
        match Runtime::new() {
            Ok(runtime) => runtime.block_on(self.first_answer(routes)),
            Err(cause) => (Answer::Failed(cause), None),
        }
    }

    async fn first_answer<'a>(&self, routes: &[&'a Url]) -> (Answer, Option<&'a Url>) {
        let mut causes = vec![String::new(); routes.len()];
        let mut is_rejected = false;
        let mut attempts: FuturesUnordered<_> = routes
            .iter()
            .enumerate()
            .map(|(index, url)| async move { (index, self.report(url).await) })
            .collect();
        while let Some((index, answer)) = attempts.next().await {
            let route = routes[index];
            match answer {
                // The member knows a leader, and its read has yet to be tried.
                Answer::Report { report, failed_read: None } => {
                    let failed_read = self.why_read_fails(route).await;
                    return (Answer::Report { report, failed_read }, Some(route));
                }
                Answer::Rejected(cause) => (causes[index], is_rejected) = (cause, true),
                Answer::Failed(cause) => causes[index] = cause,
                answer => return (answer, Some(route)),
            }
        }
        causes.dedup();
        let cause = causes.join(", and through SSH: ");
        match is_rejected {
            true => (Answer::Rejected(cause), None),
            false => (Answer::Failed(cause), None),
        }
    }

    /// Requests the status report. A member without a leader is not worth a read, so its read counts as
    /// failed.
    async fn report(&self, url: &Url) -> Answer {
        let key_prefix = "";
        match self.reports.of(url, key_prefix).await.map(|json| parse(&json)) {
            Ok(Ok(report)) => Answer::Report {
                failed_read: report.leader_id().is_none().then(|| "it has no leader".to_owned()),
                report: Box::new(report),
            },
            Ok(Err(error)) => {
                error.downcast().map_or_else(|error| Answer::Failed(format!("{error:#}")), Answer::TooOld)
            }
            Err(NoReport::Waits(wait)) => Answer::Waits(wait),
            Err(NoReport::UntrustedIssuer(cause)) => Answer::Rejected(format!(
                "{cause} (run 'kelson cluster pull', or for a CA of your own replace client-ca.crt, or the file that \
                 ETCDCTL_CACERT in cluster.env names)"
            )),
            Err(NoReport::Rejected(cause)) => Answer::Rejected(match &self.missing_file {
                Some(file) => format!("it needs a client certificate, but {file} does not exist"),
                None => cause,
            }),
            Err(NoReport::Failed(cause)) => Answer::Failed(cause),
        }
    }

    /// Has the member make a linearizable read, which proves that it has caught up and has a quorum. Returns
    /// `None` if the read succeeds.
    async fn why_read_fails(&self, url: &Url) -> Option<String> {
        let probe = exchange(&self.http, url, Request::get("/readyz/linearizable_read"), Vec::new());
        let has_read = matches!(tokio::time::timeout(PROBE_TIMEOUT, probe).await, Ok(Ok(_)));
        (!has_read).then(|| "it cannot complete a linearizable read".to_owned())
    }

    /// Has the member at `url` add a member with `peer_urls`.
    pub(crate) fn add_member(&self, url: &Url, peer_urls: &[String], is_learner: bool) -> anyhow::Result<()> {
        let request = pb::MemberAddRequest { peer_ur_ls: peer_urls.to_vec(), is_learner };
        self.change(url, async |client| client.cluster().member_add(client.request(request)).await)
    }

    /// Has the member at `url` remove the member with the hexadecimal `id`.
    pub(crate) fn remove_member(&self, url: &Url, id: &str) -> anyhow::Result<()> {
        let request = pb::MemberRemoveRequest { id: member_id(id)? };
        self.change(url, async |client| client.cluster().member_remove(client.request(request)).await)
    }

    /// Has the member at `url` give `peer_urls` to the member with the hexadecimal `id`.
    pub(crate) fn update_member(&self, url: &Url, id: &str, peer_urls: &[String]) -> anyhow::Result<()> {
        let request = pb::MemberUpdateRequest { id: member_id(id)?, peer_ur_ls: peer_urls.to_vec() };
        self.change(url, async |client| client.cluster().member_update(client.request(request)).await)
    }

    fn change<T>(
        &self,
        url: &Url,
        call: impl AsyncFnOnce(&Client) -> Result<Response<T>, Status>,
    ) -> anyhow::Result<()> {
        self.session(url, async |client| client.call(call(client)).await.map(drop))
    }

    /// Logs in at `url` if there is a user, and makes `calls`.
    pub(crate) fn session<T>(
        &self,
        url: &Url,
        calls: impl AsyncFnOnce(&Client) -> Result<T, Status>,
    ) -> anyhow::Result<T> {
        let runtime = Runtime::new().map_err(anyhow::Error::msg)?;
        let mut client = self.grpc.client(runtime.handle(), url);
        let response = runtime.block_on(async {
            client.log_in().await?;
            calls(&client).await
        });
        response.map_err(|status| anyhow!(cause(&status)))
    }
}

fn member_id(digits: &str) -> anyhow::Result<u64> {
    u64::from_str_radix(digits, 16).map_err(|_| anyhow!("{digits:?} is not a member id"))
}
