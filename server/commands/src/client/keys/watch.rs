//! `kelson watch`: prints the changes of a key or a range, each once and in order.
//!
//! When its member fails, freezes or loses the leader, the watch resumes at the next revision on any
//! endpoint. It ends with an error rather than skip a change.

use std::ffi::OsString;
use std::io::{self, Write};
use std::time::Duration;

use clap::Args;
use futures::{StreamExt, stream};
use kelson_proto::etcdserverpb::watch_client::WatchClient;
use kelson_proto::etcdserverpb::watch_request::RequestUnion;
use kelson_proto::etcdserverpb::{WatchCreateRequest, WatchRequest, WatchResponse};
use kelson_proto::mvccpb::Event;
use kelson_shared::base::runtime::Runtime;
use kelson_shared::rpc::client::{RESPONSE_BYTES_MAX, within};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;
use tokio::time::Instant;
use tonic::Status;

use super::printer::{Output, Printer, decode};
use super::{KeyRange, bytes, number};
use crate::common::choice::requiring_leader;
use crate::common::connection::Connection;
use crate::common::output::{CommandError, say};
use crate::common::rpc_status::{is_about_token, is_transient};
use crate::common::session::{KEEPALIVE_INTERVAL, NoSession, RETRY_PAUSE, Session};

/// The interval of pings and the time limit of each, without `--keepalive-time`. They detect a frozen member.
/// Source: etcdctl.
const KEEPALIVE_DEFAULT: (Duration, Duration) = (KEEPALIVE_INTERVAL, Duration::from_secs(6));

/// Print each change of KEY, or of the keys from KEY up to but not including RANGE_END, as etcdctl does.
///
/// If its member fails, the watch resumes on another endpoint without a gap.
///
/// Without operands, it reads ETCDCTL_WATCH_KEY and ETCDCTL_WATCH_RANGE_END.
///
/// It takes up to 16 s to notice a frozen member. The command fails if the next revision has been compacted,
/// or if the cluster has been replaced.
#[derive(Args)]
pub struct Watch {
    key: Option<OsString>,
    range_end: Option<OsString>,
    /// What etcdctl would run for each change.
    #[arg(last = true, hide = true)]
    command: Vec<OsString>,
    /// All keys that begin with KEY.
    #[arg(long)]
    prefix: bool,
    /// Begin with the changes of this revision; 0: with the next change.
    #[arg(long, value_name = "N", default_value = "0", value_parser = number)]
    rev: i64,
    /// Also print the previous value.
    #[arg(long)]
    prev_kv: bool,
    /// Also print the member's periodic notifications of its revision.
    #[arg(long)]
    progress_notify: bool,
    #[command(flatten)]
    output: Output,
    #[command(flatten)]
    connection: Connection,
}

pub fn run(arguments: &Watch, output: &mut dyn Write) -> Result<(), CommandError> {
    let KeyRange { key, range_end } = keys(arguments)?;
    let mut watcher = Watcher {
        request: WatchCreateRequest {
            key,
            range_end,
            start_revision: arguments.rev,
            prev_kv: arguments.prev_kv,
            // Progress notifications keep the revision at which an idle watch resumes ahead of compaction.
            progress_notify: true,
            ..WatchCreateRequest::default()
        },
        shows_progress: arguments.progress_notify,
        cluster_id: None,
        is_interrupted: false,
        printer: Printer::new(&arguments.output, output),
    };
    let mut access = arguments.connection.access()?;
    if !arguments.connection.sets_keepalive() {
        access.keepalive = Some(KEEPALIVE_DEFAULT);
    }
    Runtime::new()?.block_on(async {
        let session = Session::open(&access).await?;
        tokio::select! {
            result = watcher.run(session) => result,
            () = output_closed() => Ok(()),
        }
    })
}

fn keys(arguments: &Watch) -> Result<KeyRange, CommandError> {
    if !arguments.command.is_empty() {
        return Err(CommandError::syntax("it runs no command after --; `etcdctl watch` does that"));
    }
    let (key, range_end) = match &arguments.key {
        Some(key) => (Some(key.clone()), arguments.range_end.clone()),
        None => (std::env::var_os("ETCDCTL_WATCH_KEY"), std::env::var_os("ETCDCTL_WATCH_RANGE_END")),
    };
    let key = key.ok_or_else(|| CommandError::syntax("it requires KEY [RANGE_END]"))?;
    KeyRange::new(bytes(key), range_end.map(bytes), arguments.prefix, false)
}

/// Resolves when the reader of standard output has gone away, so that `kelson watch k | head` does not wait
/// for another change.
async fn output_closed() {
    // SAFETY: standard output stays open, and this command never redirects it.
    let registration = unsafe { AsyncFd::register_with_interest(io::stdout(), Interest::ERROR) };
    if let Ok(output) = registration
        && output.ready(Interest::ERROR).await.is_ok()
    {
        return;
    }
    // A regular file cannot be polled.
    std::future::pending().await
}

struct Watcher<'a> {
    /// Its `start_revision` is the first revision that has not been printed.
    request: WatchCreateRequest,
    shows_progress: bool,
    /// The cluster whose revisions those are, once a member has responded.
    cluster_id: Option<u64>,
    /// Whether a warning has said that the watch is interrupted, and it has not resumed since.
    is_interrupted: bool,
    printer: Printer<'a>,
}

impl Watcher<'_> {
    /// Watches until there is an error that no other connection can mend.
    async fn run(&mut self, mut session: Session) -> Result<(), CommandError> {
        loop {
            let start = Instant::now();
            let status = self.follow(&session).await?;
            let can_log_in = session.client.access.credentials.is_some();
            if !is_transient(&status) || (is_about_token(status.message()) && !can_log_in) {
                return Err(session.failure(&status).into());
            }
            if !std::mem::replace(&mut self.is_interrupted, true) {
                say(&format!("warning: {}; reconnecting\n", session.failure(&status)));
            }
            // This delays only a watch that has failed right after its start.
            tokio::time::sleep_until(start + RETRY_PAUSE).await;
            while let Err(error) = session.reconnect().await {
                match error {
                    NoSession::Denied(cause) => return Err(cause.into()),
                    NoSession::Unreachable(_) => tokio::time::sleep(RETRY_PAUSE).await,
                }
            }
        }
    }

    /// Prints the responses of one stream, and returns why it has ended.
    async fn follow(&mut self, session: &Session) -> Result<Status, CommandError> {
        let client = &session.client;
        let create = WatchRequest { request_union: Some(RequestUnion::CreateRequest(self.request.clone())) };
        let requests = requiring_leader(client.request(stream::iter([create]).chain(stream::pending())));
        let mut service = WatchClient::new(client.channel()).max_decoding_message_size(RESPONSE_BYTES_MAX);
        let mut responses = match within(client.access.timeout, service.watch(requests)).await {
            Ok(responses) => responses.into_inner(),
            Err(status) => return Ok(status),
        };
        loop {
            match responses.message().await {
                Ok(Some(response)) if response.canceled && is_about_token(&response.cancel_reason) => {
                    return Ok(Status::unauthenticated(response.cancel_reason));
                }
                Ok(Some(response)) => self.accept(&response)?,
                Ok(None) => return Ok(Status::unavailable("the member has ended the stream")),
                Err(status) => return Ok(status),
            }
        }
    }

    /// Prints `response`, and advances the revision at which the watch would resume.
    fn accept(&mut self, response: &WatchResponse) -> Result<(), CommandError> {
        if response.canceled {
            self.printer.watch(response, &[])?;
            return Err(CommandError::Failed(match response.compact_revision {
                0 => format!("the watch was canceled: {}", response.cancel_reason),
                oldest => format!(
                    "etcdserver: mvcc: required revision has been compacted; the history begins at revision {oldest}"
                ),
            }));
        }
        let header = response.header.unwrap_or_default();
        let next = &mut self.request.start_revision;
        if response.created {
            if *self.cluster_id.get_or_insert(header.cluster_id) != header.cluster_id {
                let cause = "the watch cannot resume, because the endpoint belongs to another cluster, or to a restored one";
                return Err(cause.to_owned().into());
            }
            if *next == 0 {
                *next = header.revision.saturating_add(1);
            }
            self.is_interrupted = false;
            return Ok(());
        }
        let events: Vec<Event> = response.events.iter().map(decode).collect::<Result<_, _>>()?;
        // The header of a response with events can be ahead of events that are still to come.
        let last = events.last().and_then(|event| event.kv.as_ref());
        let delivered_revision = last.map_or(header.revision, |record| record.mod_revision);
        *next = delivered_revision.saturating_add(1).max(*next);
        match events.is_empty() && !self.shows_progress {
            true => Ok(()),
            false => self.printer.watch(response, &events),
        }
    }
}
