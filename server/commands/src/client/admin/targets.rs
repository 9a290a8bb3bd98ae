//! [`Targets`]: the endpoints of a command that calls each of them, from `--endpoints` or from the member
//! list.

use kelson_shared::base::key_text::printable;
use kelson_shared::rpc::client::{Access, Dialer};

use super::roster::Roster;
use crate::common::connection::Connection;
use crate::common::connection::endpoint::NamedEndpoint;
use crate::common::output::CommandError;
use crate::common::session::Session;

/// The help of `--cluster`.
pub(super) const CLUSTER_HELP: &str =
    "Use the client URLs of all members instead of the endpoints. A witness has none";

/// The endpoints to call, and the means to reach them.
pub(super) struct Targets {
    pub endpoints: Vec<NamedEndpoint>,
    /// With `--cluster`, the names of the started members that advertise no client URL.
    pub skipped: Vec<String>,
    dialer: Dialer,
}

impl Targets {
    /// Reads the member list if `is_cluster`, which is `--cluster`.
    pub(super) async fn of(
        connection: &Connection,
        access: &Access,
        is_cluster: bool,
    ) -> Result<Self, CommandError> {
        let mut targets =
            Self { endpoints: Vec::new(), skipped: Vec::new(), dialer: Dialer::for_grpc(access)? };
        if !is_cluster {
            targets.endpoints = connection.named_endpoints(access)?;
            return Ok(targets);
        }
        let mut session = Session::among(&targets.dialer, &access.endpoints).await?;
        for member in Roster::read(&mut session).await?.0.members {
            for url in &member.client_ur_ls {
                targets.endpoints.push(NamedEndpoint::parse(url, false)?);
            }
            if member.client_ur_ls.is_empty() && !member.name.is_empty() {
                targets.skipped.push(member.name);
            }
        }
        Ok(targets)
    }

    /// Connects to `endpoint` alone, and logs in there, because the endpoints need not belong to one cluster.
    pub(super) async fn open(&self, endpoint: &NamedEndpoint) -> anyhow::Result<Session> {
        Session::among(&self.dialer, std::slice::from_ref(&endpoint.url)).await
    }
}

/// Returns the message of `error` without the URL of `endpoint` at its start, for a line that names the
/// endpoint itself.
pub(super) fn cause_at(endpoint: &NamedEndpoint, error: &anyhow::Error) -> String {
    let message = format!("{error:#}");
    printable(message.strip_prefix(&format!("{}: ", endpoint.url)).unwrap_or(&message))
}
