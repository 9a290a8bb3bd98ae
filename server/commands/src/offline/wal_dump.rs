//! `kelson wal-dump`: prints the log as JSON, one line per entry. The line is identical on every member that
//! has the entry.

use std::io::Write;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use clap::Args;
use kelson_raft::offline::{Content, Entry};
use kelson_shared::base::escape::json_for_terminal;
use kelson_storage::command::{self, Proposal};
use prost::Message;
use serde_json::{Value, json};

use super::raft_request::{kind, raft_request};
use super::{Member, MemberFlags};
use crate::common::output::{CommandError, say};
use crate::common::values::decimal;

/// Print the committed entries of a stopped member's log as JSON lines, oldest first.
///
/// After a power failure, add --all, because the member may not have saved how many entries were committed.
#[derive(Args)]
pub struct WalDump {
    #[command(flatten)]
    member: MemberFlags,
    /// First index to print.
    #[arg(long, value_name = "N", default_value = "0", value_parser = decimal::<u64>)]
    from_index: u64,
    /// Last index to print.
    #[arg(long, value_name = "N", value_parser = decimal::<u64>)]
    to_index: Option<u64>,
    /// Also print entries after the last one that the member knew to be committed.
    #[arg(long)]
    all: bool,
}

/// Prints the entries that the flags ask for, and on the side which ones there are.
pub fn run(arguments: &WalDump, output: &mut dyn Write) -> Result<(), CommandError> {
    let to = arguments.to_index.map_or(u64::MAX, |index| index.saturating_add(1));
    let member = Member::open(&arguments.member)?;
    let log = &member.log;
    say(&format!(
        "member {:x} of cluster {:x}: entries from {}, last {}, committed {}, vote {}\n",
        member.identity.member_id,
        member.identity.cluster_id,
        log.first(),
        text(log.last()),
        text(log.committed()),
        text(log.vote()?.map(|(term, candidate)| format!("{term} for {candidate:x}"))),
    ));
    let end = if arguments.all { log.last() } else { log.committed() };
    let end = end.map_or(0, |at| at.index + 1);
    let mut written = Ok(());
    log.for_each(arguments.from_index.max(log.first()), end.min(to), |entry| {
        written = writeln!(output, "{}", json_for_terminal(&line(&entry).to_string()));
        Ok(written.is_ok())
    })?;
    Ok(written?)
}

fn text(value: Option<impl ToString>) -> String {
    value.map_or_else(|| "none".to_owned(), |value| value.to_string())
}

fn line(entry: &Entry) -> Value {
    let mut line = json!({
        "term": entry.position.term,
        "index": entry.position.index,
        "crc": entry.crc,
    });
    match &entry.content {
        Content::Blank => line["kind"] = "blank".into(),
        Content::Commands(proposals) => {
            line["kind"] = "commands".into();
            line["commands"] = proposals.iter().map(command).collect();
        }
        Content::Membership { voters, peers } => {
            let ids = |ids: &Vec<u64>| -> Value { ids.iter().map(|id| format!("{id:x}")).collect() };
            let peer =
                |(id, urls): &(u64, Vec<String>)| json!({ "id": format!("{id:x}"), "peer_urls": urls });
            line["kind"] = "membership".into();
            line["voters"] = voters.iter().map(ids).collect();
            line["members"] = peers.iter().map(peer).collect();
        }
    }
    line
}

fn command(proposal: &Proposal) -> Value {
    let mut value = json!({
        "kind": kind(&proposal.command),
        "origin": format!("{:x}", proposal.id.origin),
        "session": proposal.id.session,
        "seq": proposal.id.seq,
        "low": proposal.low,
        "request": STANDARD.encode(raft_request(&proposal.command).encode_to_vec()),
    });
    if let Some(actor) = proposal.command.actor() {
        value["user"] = (*actor.name).into();
    }
    if let command::Command::Auth(change) = proposal.command.inner() {
        // `Debug` hides password hashes and the token key.
        value["change"] = format!("{change:?}").into();
    }
    // etcd's message has no place for it.
    if let command::Command::LeaseRevoke { expiry_term: Some(term), .. } = &proposal.command {
        value["expiry_term"] = (*term).into();
    }
    value
}
