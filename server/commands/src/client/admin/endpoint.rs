//! `kelson endpoint`: prints the health, the status or the hash of each endpoint. One that fails does not
//! hide the others.

use std::io::Write;
use std::time::Duration;

use anyhow::{Context, anyhow, bail};
use clap::{Args, Subcommand};
use futures::{StreamExt, stream};
use kelson_proto::etcdserverpb as pb;
use kelson_shared::base::key_text::printable;
use kelson_shared::config::flags::quantity;
use kelson_shared::rpc::client::Access;
use tokio::time::Instant;
use tonic::Code;

use super::printer::Printer;
use super::targets::{CLUSTER_HELP, Targets, cause_at};
use super::{Call, WITH_TABLE, access_for_long_calls, alarm, block_on};
use crate::common::connection::endpoint::NamedEndpoint;
use crate::common::output::{CommandError, say};
use crate::common::render::fields::Fields;
use crate::common::render::json;
use crate::common::render::text::{go_duration, si_bytes};
use crate::common::session::Session;
use crate::common::values::Format;

/// Most endpoints that are called concurrently. A cluster has at most this many members.
const CONCURRENCY_MAX: usize = 64;

const HEALTH_TITLES: [&str; 4] = ["ENDPOINT", "HEALTH", "TOOK", "ERROR"];
const HASH_TITLES: [&str; 3] = ["ENDPOINT", "HASH", "HASH REVISION"];
#[rustfmt::skip]
const STATUS_TITLES: [&str; 16] = [
    "ENDPOINT", "ID", "VERSION", "STORAGE VERSION", "DB SIZE", "IN USE", "PERCENTAGE NOT IN USE", "QUOTA", "IS LEADER", "IS LEARNER",
    "RAFT TERM", "RAFT INDEX", "RAFT APPLIED INDEX", "ERRORS", "DOWNGRADE TARGET VERSION", "DOWNGRADE ENABLED",
];

/// Show the health, the status or the hash of each member.
///
/// Call each endpoint, or with --cluster each member, as etcdctl does. The exit code is 1 if one of them
/// fails.
#[derive(Subcommand)]
pub enum Command {
    /// Check that each endpoint reaches a quorum, and that no alarm is active.
    Health(EachEndpoint),
    /// Print each endpoint's id, version, size, role and position in the log.
    ///
    /// -w table names the columns. Only --cluster needs a quorum.
    Status(EachEndpoint),
    /// Print the hash of each endpoint's keys and their history.
    ///
    /// Each member reads all of its data, one member at a time. The command waits for as long as the member
    /// responds to pings.
    Hashkv {
        /// Hash up to this revision; 0: each member's newest.
        #[arg(long, value_name = "N", default_value = "0", value_parser = quantity::integer)]
        rev: i64,
        #[command(flatten)]
        each: EachEndpoint,
    },
}

/// The flags of a command that calls each endpoint.
#[derive(Args)]
pub struct EachEndpoint {
    // As in etcdctl, the variable applies to these commands, and not to `defrag`.
    #[arg(long, env = "ETCDCTL_CLUSTER", help = CLUSTER_HELP)]
    cluster: bool,
    #[command(flatten)]
    call: Call<WITH_TABLE>,
}

pub fn run(command: &Command, output: &mut dyn Write) -> Result<(), CommandError> {
    match command {
        Command::Health(each) => health(each, output),
        Command::Status(each) => status(each, output),
        Command::Hashkv { rev, each } => hash(*rev, each, output),
    }
}

/// The result of the call to one endpoint.
struct EndpointResult<T> {
    name: String,
    /// The time after the connection.
    took: Duration,
    result: anyhow::Result<T>,
}

/// Runs `work` on a session with each endpoint, on up to `concurrency` at a time. The results are in the
/// order of the endpoints.
fn call_each<T>(
    each: &EachEndpoint,
    access: &Access,
    concurrency: usize,
    work: impl AsyncFn(&mut Session) -> anyhow::Result<T>,
) -> Result<Vec<EndpointResult<T>>, CommandError> {
    block_on(async {
        let targets = Targets::of(&each.call.connection, access, each.cluster).await?;
        let call = async |endpoint: &NamedEndpoint| {
            let mut start = Instant::now();
            let result = async {
                let mut session = targets.open(endpoint).await?;
                start = Instant::now();
                work(&mut session).await
            };
            let result = result.await.map_err(|error| anyhow!(cause_at(endpoint, &error)));
            let name = endpoint.name.clone();
            let took = start.elapsed();
            EndpointResult { name, took, result }
        };
        Ok(stream::iter(&targets.endpoints).map(call).buffered(concurrency).collect().await)
    })
}

fn health(each: &EachEndpoint, output: &mut dyn Write) -> Result<(), CommandError> {
    let mut printer = Printer::new(&each.call, output);
    let results = call_each(each, &each.call.connection.access()?, CONCURRENCY_MAX, check_health)?;
    let row = |endpoint: &EndpointResult<()>| {
        let error = endpoint.result.as_ref().err().map(|error| format!("{error:#}"));
        [
            endpoint.name.clone(),
            error.is_none().to_string(),
            go_duration(endpoint.took),
            error.unwrap_or_default(),
        ]
    };
    let rows: Vec<_> = results.iter().map(row).collect();
    let object = |[name, is_healthy, took, error]: &[String; 4]| {
        let fields =
            [("endpoint", json::string(name)), ("health", is_healthy.clone()), ("took", json::string(took))];
        json::full_object(fields.into_iter().chain(json::without_defaults([("error", json::string(error))])))
    };
    match printer.format {
        Format::Simple => {
            for [name, _, took, error] in &rows {
                match error.is_empty() {
                    true => printer
                        .line(format!("{name} is healthy: successfully committed proposal: took = {took}"))?,
                    false => say(&format!(
                        "{} is unhealthy: failed to commit proposal: {error}\n",
                        printable(name)
                    )),
                }
            }
        }
        _ => printer.rows(HEALTH_TITLES, &rows, &json::array_or_null(rows.iter().map(object)), |fields| {
            for [name, is_healthy, took, error] in &rows {
                fields.quoted("Endpoint", name).plain("Health", is_healthy);
                fields.plain("Took", took).plain("Error", error).end_item();
            }
        })?,
    }
    match results.iter().all(|endpoint| endpoint.result.is_ok()) {
        true => Ok(()),
        false => printer.fail("unhealthy cluster".to_owned().into()),
    }
}

/// Makes etcdctl's checks: a linearizable read, and the list of alarms.
async fn check_health(session: &mut Session) -> anyhow::Result<()> {
    let request = pb::RangeRequest { key: "health".into(), ..pb::RangeRequest::default() };
    match session.read(async |client| client.kv().range(client.request(request.clone())).await).await {
        // A member checks the permission only after it has reached a quorum.
        Err(failure) if failure.status.code() != Code::PermissionDenied => return Err(failure.into()),
        _ => {}
    }
    match alarm::active(session).await {
        Ok(response) if response.alarms.is_empty() => Ok(()),
        Ok(response) => {
            let kinds = response.alarms.iter().map(|alarm| alarm::kind(alarm) + " ");
            bail!("Active Alarm(s): {}", kinds.collect::<String>())
        }
        Err(failure) => Err(failure).context("Unable to fetch the alarm list"),
    }
}

fn status(each: &EachEndpoint, output: &mut dyn Write) -> Result<(), CommandError> {
    let mut printer = Printer::new(&each.call, output);
    let results = call_each(each, &each.call.connection.access()?, CONCURRENCY_MAX, async |session| {
        let asking = session
            .read(async |client| client.maintenance().status(client.request(pb::StatusRequest {})).await);
        Ok(asking.await?)
    })?;
    let mut rows = Vec::new();
    let mut objects = Vec::new();
    let statuses = responses("status", &results);
    for &(name, status) in &statuses {
        rows.push(status_row(name, status));
        objects.push(json::object([("Endpoint", json::string(name)), ("Status", status_json(status))]));
    }
    printer.rows(STATUS_TITLES, &rows, &json::array_or_null(objects), |fields| {
        for (name, status) in statuses {
            add_status_fields(name, status, fields);
        }
    })?;
    match rows.len() == results.len() {
        true => Ok(()),
        false => printer.fail(CommandError::Reported),
    }
}

fn status_row(name: &str, status: &pb::StatusResponse) -> [String; 16] {
    let id = status.header.unwrap_or_default().member_id;
    let downgrade = status.downgrade_info.clone().unwrap_or_default();
    let percent_in_use = (i128::from(status.db_size_in_use) * 100).checked_div(status.db_size.into());
    [
        name.to_owned(),
        format!("{id:x}"),
        status.version.clone(),
        status.storage_version.clone(),
        si_bytes(status.db_size.cast_unsigned()),
        si_bytes(status.db_size_in_use.cast_unsigned()),
        format!("{}%", 100 - percent_in_use.unwrap_or(100)),
        si_bytes(status.db_size_quota.cast_unsigned()),
        (status.leader == id).to_string(),
        status.is_learner.to_string(),
        status.raft_term.to_string(),
        status.raft_index.to_string(),
        status.raft_applied_index.to_string(),
        status.errors.join(", "),
        downgrade.target_version,
        downgrade.enabled.to_string(),
    ]
}

fn add_status_fields(name: &str, status: &pb::StatusResponse, fields: &mut Fields) {
    let downgrade = status.downgrade_info.clone().unwrap_or_default();
    fields
        .header(status.header)
        .quoted("Version", &status.version)
        .quoted("StorageVersion", &status.storage_version)
        .plain("DBSize", status.db_size)
        .plain("DBSizeInUse", status.db_size_in_use)
        .plain("DBSizeQuota", status.db_size_quota)
        .plain("Leader", status.leader)
        .plain("IsLearner", status.is_learner)
        .plain("RaftIndex", status.raft_index)
        .plain("RaftTerm", status.raft_term)
        .plain("RaftAppliedIndex", status.raft_applied_index)
        .plain("Errors", format_args!("[{}]", status.errors.join(" ")))
        .quoted("Endpoint", name)
        .quoted("DowngradeTargetVersion", &downgrade.target_version)
        .plain("DowngradeEnabled", downgrade.enabled)
        .end_item();
}

fn status_json(status: &pb::StatusResponse) -> String {
    let downgrade = |info: &pb::DowngradeInfo| {
        json::object([
            ("enabled", info.enabled.to_string()),
            ("targetVersion", json::string(&info.target_version)),
        ])
    };
    let fields = [
        ("version", json::string(&status.version)),
        ("dbSize", status.db_size.to_string()),
        ("leader", status.leader.to_string()),
        ("raftIndex", status.raft_index.to_string()),
        ("raftTerm", status.raft_term.to_string()),
        ("raftAppliedIndex", status.raft_applied_index.to_string()),
        ("errors", json::strings(&status.errors)),
        ("dbSizeInUse", status.db_size_in_use.to_string()),
        ("isLearner", status.is_learner.to_string()),
        ("storageVersion", json::string(&status.storage_version)),
        ("dbSizeQuota", status.db_size_quota.to_string()),
        ("downgradeInfo", status.downgrade_info.as_ref().map(downgrade).unwrap_or_default()),
    ];
    json::response(status.header, fields)
}

fn hash(revision: i64, each: &EachEndpoint, output: &mut dyn Write) -> Result<(), CommandError> {
    let mut printer = Printer::new(&each.call, output);
    let request = pb::HashKvRequest { revision };
    let results = call_each(each, &access_for_long_calls(&each.call.connection)?, 1, async |session| {
        let client = &session.client;
        let response = client.maintenance().hash_kv(client.request(request)).await;
        Ok(response.map_err(|status| anyhow!(session.failure(&status)))?.into_inner())
    })?;
    let mut rows = Vec::new();
    let mut objects = Vec::new();
    let hashes = responses("hash", &results);
    for &(name, response) in &hashes {
        rows.push([name.to_owned(), response.hash.to_string(), response.hash_revision.to_string()]);
        let fields = [
            ("hash", response.hash.to_string()),
            ("compact_revision", response.compact_revision.to_string()),
            ("hash_revision", response.hash_revision.to_string()),
        ];
        objects.push(json::object([
            ("Endpoint", json::string(name)),
            ("HashKV", json::response(response.header, fields)),
        ]));
    }
    printer.rows(HASH_TITLES, &rows, &json::array_or_null(objects), |fields| {
        for (name, response) in hashes {
            fields.header(response.header).quoted("Endpoint", name);
            fields.plain("Hash", response.hash).plain("HashRevision", response.hash_revision).end_item();
        }
    })?;
    match rows.len() == results.len() {
        true => Ok(()),
        false => printer.fail(CommandError::Reported),
    }
}

/// Returns the responses with the names of their endpoints, and reports each failure to get the `subject` on
/// standard error.
fn responses<'a, T>(subject: &str, called: &'a [EndpointResult<T>]) -> Vec<(&'a str, &'a T)> {
    let mut responses = Vec::new();
    for EndpointResult { name, result, .. } in called {
        match result {
            Ok(response) => responses.push((name.as_str(), response)),
            Err(cause) => {
                say(&format!("Failed to get the {subject} of endpoint {} ({cause:#})\n", printable(name)))
            }
        }
    }
    responses
}
