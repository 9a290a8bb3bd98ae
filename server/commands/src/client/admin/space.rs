//! `kelson compact` and `kelson defrag`, which free space. As with etcdctl, they print the same text in every
//! format.

use std::io::Write;
use std::time::Duration;

use clap::Args;
use kelson_proto::etcdserverpb as pb;
use kelson_shared::base::key_text::printable;
use kelson_shared::rpc::errors::ClientError;
use tokio::time::Instant;

use super::targets::{CLUSTER_HELP, Targets, cause_at};
use super::{access_for_long_calls, block_on};
use crate::client::keys::ZERO;
use crate::common::connection::Connection;
use crate::common::connection::endpoint::NamedEndpoint;
use crate::common::output::{CommandError, print, say};
use crate::common::progress;
use crate::common::render::text::go_duration;
use crate::common::rpc_status::has_unknown_outcome;
use crate::common::session::Session;

/// Discard the history before REVISION, as etcdctl does.
///
/// The keys keep their current values. `latest` stands for the current revision, and succeeds also if that
/// has been compacted already.
#[derive(Args)]
// The alias is etcdctl's full name.
#[command(alias = "compaction", override_usage = "kelson compact (REVISION | latest) [flags]")]
pub struct Compact {
    #[arg(value_parser = parse_revision)]
    revision: Revision,
    /// Wait until the member has deleted that history, for as long as it responds to pings.
    #[arg(long)]
    physical: bool,
    #[command(flatten)]
    connection: Connection,
}

/// A revision, or `None` for `latest`. clap would take a field of type `Option` for an optional operand.
type Revision = Option<i64>;

fn parse_revision(text: &str) -> Result<Revision, &'static str> {
    match text {
        "latest" => Ok(None),
        number => number.parse().map(Some).map_err(|_| "expected a revision or `latest`"),
    }
}

/// Give the free space in each member's database back to its disk.
///
/// Defragment each endpoint, or with --cluster each member, one at a time. The command waits for as long as
/// the member responds to pings, so it needs no longer --command-timeout.
///
/// Kelson needs this only if you want disk space back and dbSize stays far above dbSizeInUse. The member
/// keeps serving, and continues if the command is interrupted. An unreachable member is skipped.
#[derive(Args)]
pub struct Defragment {
    #[arg(long, help = CLUSTER_HELP)]
    cluster: bool,
    #[command(flatten)]
    connection: Connection,
}

pub fn compact(arguments: &Compact, output: &mut dyn Write) -> Result<(), CommandError> {
    let Compact { revision: given, physical, .. } = *arguments;
    let access = access_for_long_calls(&arguments.connection)?;
    let revision = block_on(async {
        let mut session = Session::open(&access).await?;
        let revision = match given {
            Some(revision) => revision,
            None => current_revision(&mut session).await?,
        };
        let request = pb::CompactionRequest { revision, physical };
        let limit = if physical { Duration::MAX } else { access.timeout };
        let compacting =
            session.change_within(limit, async |client| client.kv().compact(client.request(request)).await);
        match compacting.await {
            Ok(_) => Ok(revision),
            Err(failure) if given.is_none() && failure.status.message() == ClientError::Compacted.text() => {
                Ok(revision)
            }
            Err(failure) => Err(failure.into()),
        }
    })?;
    Ok(writeln!(output, "compacted revision {revision}")?)
}

/// Returns the revision of a linearizable read, so that a member that lags leaves no history behind.
async fn current_revision(session: &mut Session) -> Result<i64, CommandError> {
    let request = pb::RangeRequest { key: ZERO, count_only: true, ..pb::RangeRequest::default() };
    let reading = session.read(async |client| client.kv().range(client.request(request.clone())).await);
    Ok(reading.await?.header.unwrap_or_default().revision)
}

pub fn defragment(arguments: &Defragment) -> Result<(), CommandError> {
    let access = access_for_long_calls(&arguments.connection)?;
    block_on(async {
        let targets = Targets::of(&arguments.connection, &access, arguments.cluster).await?;
        for name in &targets.skipped {
            say(&format!(
                "note: {} advertises no client URL; to defragment it, give its address in --endpoints\n",
                printable(name)
            ));
        }
        let count = targets.endpoints.len();
        let mut result = Ok(());
        for (number, endpoint) in (1..).zip(&targets.endpoints) {
            let name = printable(&endpoint.name);
            if count > 1 {
                say(&format!("Defragmenting {name} ({number} of {count})\n"));
            }
            let start = Instant::now();
            let outcome = defragment_one(&targets, endpoint).await;
            let took = go_duration(start.elapsed());
            let Err(DefragmentFailure { error, may_be_running }) = outcome else {
                print(&format!("Finished defragmenting etcd member[{name}]. took {took}\n"))?;
                continue;
            };
            let cause = cause_at(endpoint, &error);
            say(&format!("Failed to defragment etcd member[{name}]. took {took}. ({cause})\n"));
            if may_be_running && number < count {
                return Err(format!(
                    "stopped before the other members, because {name} may still be defragmenting"
                )
                .into());
            }
            result = Err(CommandError::Reported);
        }
        result
    })
}

/// Why a member was not defragmented.
struct DefragmentFailure {
    error: anyhow::Error,
    /// Whether the member may still be defragmenting.
    may_be_running: bool,
}

async fn defragment_one(targets: &Targets, endpoint: &NamedEndpoint) -> Result<(), DefragmentFailure> {
    let _spinner = progress::spinner("defragmenting");
    let mut session =
        targets.open(endpoint).await.map_err(|error| DefragmentFailure { error, may_be_running: false })?;
    let defragmenting = session.change_within(Duration::MAX, async |client| {
        client.maintenance().defragment(client.request(pb::DefragmentRequest {})).await
    });
    match defragmenting.await {
        Ok(_) => Ok(()),
        Err(failure) => Err(DefragmentFailure {
            may_be_running: has_unknown_outcome(&failure.status),
            error: failure.into(),
        }),
    }
}
