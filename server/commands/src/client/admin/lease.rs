//! `kelson lease`: grants, revokes, inspects and renews leases.

use std::io::Write;
use std::time::Duration;

use anyhow::bail;
use clap::Subcommand;
use futures::{StreamExt, stream};
use kelson_proto::etcdserverpb as pb;
use kelson_shared::rpc::client::{Client, within};
use kelson_shared::rpc::errors::ClientError;
use tokio::time::{Instant, timeout_at};
use tonic::{Response, Status};

use super::printer::Printer;
use super::{Call, WITH_FIELDS, change, read, with_session};
use crate::client::keys;
use crate::common::choice::requiring_leader;
use crate::common::output::CommandError;
use crate::common::render::json::{self, Field};
use crate::common::render::text::lease_id;
use crate::common::rpc_status::{is_about_token, is_transient};
use crate::common::session::{NoSession, RETRY_PAUSE, Session};
use crate::common::values::Format;

/// Longest TTL, in seconds. Source: etcd's `MaxLeaseTTL`.
const TTL_SECONDS_MAX: u64 = 9_000_000_000;

/// Renewals in each TTL. Source: etcd's client.
const RENEWALS_PER_TTL: u32 = 3;

/// Manage leases, as etcdctl does.
///
/// `kelson put --lease ID` attaches a key, which is deleted when the lease ends. ID is hexadecimal.
#[derive(Subcommand)]
pub enum Command {
    /// Create a lease that expires unless it is renewed within this time.
    Grant {
        #[arg(value_parser = seconds)]
        seconds: i64,
        #[command(flatten)]
        call: Call<WITH_FIELDS>,
    },
    /// End a lease, and delete its keys.
    Revoke {
        #[arg(value_parser = keys::lease_id)]
        id: i64,
        #[command(flatten)]
        call: Call<WITH_FIELDS>,
    },
    /// Print a lease's TTL and its remaining time.
    Timetolive {
        #[arg(value_parser = keys::lease_id)]
        id: i64,
        /// Also print the lease's keys.
        #[arg(long)]
        keys: bool,
        #[command(flatten)]
        call: Call<WITH_FIELDS>,
    },
    /// List the leases.
    List(Call<WITH_FIELDS>),
    /// Renew a lease three times in each TTL, until the lease ends or the command is interrupted.
    ///
    /// If its member fails, the command turns to another endpoint. It fails once no renewal has succeeded for
    /// a whole TTL.
    KeepAlive {
        #[arg(value_parser = keys::lease_id)]
        id: i64,
        /// Renew the lease once, and exit.
        #[arg(long)]
        once: bool,
        #[command(flatten)]
        call: Call<WITH_FIELDS>,
    },
}

pub fn run(command: &Command, output: &mut dyn Write) -> Result<(), CommandError> {
    match command {
        Command::Grant { seconds, call } => grant(*seconds, call, output),
        Command::Revoke { id, call } => revoke(*id, call, output),
        Command::Timetolive { id, keys, call } => time_to_live(*id, *keys, call, output),
        Command::List(call) => list(call, output),
        Command::KeepAlive { id, once, call } => keep_alive(*id, *once, call, output),
    }
}

fn grant(ttl: i64, call: &Call<WITH_FIELDS>, output: &mut dyn Write) -> Result<(), CommandError> {
    let mut printer = Printer::new(call, output);
    let request = pb::LeaseGrantRequest { ttl, id: 0 };
    let lease =
        change(&call.connection, async |client| client.lease().lease_grant(client.request(request)).await)?;
    let fields =
        [("ID", lease.id.to_string()), ("TTL", lease.ttl.to_string()), ("Error", json::string(&lease.error))];
    let line = format!("lease {} granted with TTL({}s)", lease_id(lease.id), lease.ttl);
    printer.result_with_fields([line], &flat_json(lease.header, fields), |fields| {
        fields.header(lease.header).lease(lease.id).plain("TTL", lease.ttl);
    })
}

fn revoke(id: i64, call: &Call<WITH_FIELDS>, output: &mut dyn Write) -> Result<(), CommandError> {
    let mut printer = Printer::new(call, output);
    let request = pb::LeaseRevokeRequest { id };
    let response =
        change(&call.connection, async |client| client.lease().lease_revoke(client.request(request)).await)?;
    printer.confirmation(format!("lease {} revoked", lease_id(id)), response.header)
}

fn time_to_live(
    id: i64,
    keys: bool,
    call: &Call<WITH_FIELDS>,
    output: &mut dyn Write,
) -> Result<(), CommandError> {
    let mut printer = Printer::new(call, output);
    let request = pb::LeaseTimeToLiveRequest { id, keys };
    let lease = read(&call.connection, async |client| {
        client.lease().lease_time_to_live(client.request(request)).await
    })?;
    let id = lease_id(lease.id);
    let granted = lease.granted_ttl;
    let remaining = lease.ttl;
    let times = format!("lease {id} granted with TTL({granted}s), remaining({remaining}s)");
    let line = match (granted, remaining) {
        (0, -1) => format!("lease {id} already expired").into_bytes(),
        _ if request.keys => {
            [times.as_bytes(), b", attached keys([", &lease.keys.join(&b' '), b"])"].concat()
        }
        _ => times.into_bytes(),
    };
    let fields = [
        ("id", lease.id.to_string()),
        ("ttl", remaining.to_string()),
        ("granted-ttl", granted.to_string()),
        ("keys", json::array_or_null(lease.keys.iter().map(|key| json::base64(key)))),
    ];
    printer.result_with_fields([line], &flat_json(lease.header, fields), |fields| {
        fields.header(lease.header).lease(lease.id);
        fields.plain("TTL", remaining).plain("GrantedTTL", granted);
        for key in &lease.keys {
            fields.quoted("Key", key);
        }
    })
}

fn list(call: &Call<WITH_FIELDS>, output: &mut dyn Write) -> Result<(), CommandError> {
    let mut printer = Printer::new(call, output);
    let list = read(&call.connection, async |client| {
        client.lease().lease_leases(client.request(pb::LeaseLeasesRequest {})).await
    })?;
    let ids = || list.leases.iter().map(|lease| lease.id);
    let lines = [format!("found {} leases", list.leases.len())].into_iter().chain(ids().map(lease_id));
    let leases = json::array(ids().map(|id| json::full_object([("id", id.to_string())])));
    printer.result_with_fields(lines, &flat_json(list.header, [("leases", leases)]), |fields| {
        fields.header(list.header);
        for id in ids() {
            fields.lease(id);
        }
    })
}

fn keep_alive(
    id: i64,
    is_once: bool,
    call: &Call<WITH_FIELDS>,
    output: &mut dyn Write,
) -> Result<(), CommandError> {
    let mut printer = Printer::new(call, output);
    with_session(&call.connection, async |session| {
        let mut lease = session.read(async |client| renew(client, id).await).await?;
        while lease.ttl > 0 {
            let renewal_time = Instant::now();
            let line = format!("lease {} keepalived with TTL({})", lease_id(lease.id), lease.ttl);
            let fields = [("ID", lease.id.to_string()), ("TTL", lease.ttl.to_string())];
            printer.result_with_fields([line], &flat_json(lease.header, fields), |fields| {
                fields.header(lease.header).lease(lease.id).plain("TTL", lease.ttl);
            })?;
            if is_once {
                return Ok(());
            }
            printer.flush()?;
            let ttl = Duration::from_secs(lease.ttl.cast_unsigned().min(TTL_SECONDS_MAX));
            tokio::time::sleep_until(renewal_time + ttl / RENEWALS_PER_TTL).await;
            lease = renew_in_time(session, id, ttl).await?;
        }
        if is_once {
            return Err(format!("{}: {}", session.client.url, ClientError::LeaseNotFound).into());
        }
        match printer.format {
            Format::Simple => printer.line(format!("lease {} expired or revoked.", lease_id(id))),
            _ => Ok(()),
        }
    })
}

/// Renews the lease `id` on any endpoint, within the part of its `ttl` that is left when a renewal is due.
/// Repeating a renewal does no harm.
async fn renew_in_time(
    session: &mut Session,
    id: i64,
    ttl: Duration,
) -> anyhow::Result<pb::LeaseKeepAliveResponse> {
    let access = session.client.access.clone();
    let deadline = Instant::now() + ttl - ttl / RENEWALS_PER_TTL;
    // A frozen member must leave time for another, if there is one.
    let limit = match access.endpoints.len() {
        1 => access.timeout,
        _ => access.timeout.min(ttl / RENEWALS_PER_TTL),
    };
    let mut cause = format!("{}: no response", session.client.url);
    let renewing = async {
        loop {
            let start = Instant::now();
            let status = match within(limit, renew(&session.client, id)).await {
                Ok(response) => return Ok(response.into_inner()),
                Err(status) => status,
            };
            cause = session.failure(&status);
            if !is_transient(&status) || (is_about_token(status.message()) && access.credentials.is_none()) {
                bail!("{cause}");
            }
            tokio::time::sleep_until(start + RETRY_PAUSE).await;
            if let Err(NoSession::Denied(cause)) = session.reconnect().await {
                bail!(cause);
            }
        }
    };
    let renewal = timeout_at(deadline, renewing).await;
    renewal.unwrap_or_else(|_| {
        bail!("no renewal has succeeded for {ttl:?}, so the lease may have expired: {cause}")
    })
}

/// Sends one renewal on a new stream. The response has no TTL if the lease has ended.
async fn renew(client: &Client, id: i64) -> Result<Response<pb::LeaseKeepAliveResponse>, Status> {
    let requests = stream::iter([pb::LeaseKeepAliveRequest { id }]).chain(stream::pending());
    let responses = client.lease().lease_keep_alive(requiring_leader(client.request(requests))).await?;
    let response = responses.into_inner().message().await?;
    response.map(Response::new).ok_or_else(|| Status::unavailable("the member has ended the stream"))
}

fn seconds(text: &str) -> Result<i64, &'static str> {
    text.parse().map_err(|_| "expected a whole number of seconds, such as 60")
}

/// Returns one JSON object with the fields of `header`, followed by `fields`. etcdctl prints the responses
/// about leases in that form.
fn flat_json(header: Option<pb::ResponseHeader>, fields: impl IntoIterator<Item = Field<'static>>) -> String {
    json::full_object(json::header_fields(&header.unwrap_or_default()).into_iter().chain(fields))
}
