//! `kelson wal-dump`: prints the log as JSON, one line per entry. The line is identical on every member that
//! has the entry.

use std::io::Write;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use kelson_raft::offline::{Content, Entry};
use kelson_shared::base::escape::json_for_terminal;
use kelson_storage::command::{self, Proposal};
use prost::Message;
use serde_json::{Value, json};

use super::raft_request::{kind, raft_request};
use super::{DIRECTORIES, Member};
use crate::common::arguments::{Arguments, plain};
use crate::common::command::{Command, Takes};
use crate::common::flag::{Flag, KEYS};
use crate::common::output::{CommandError, say};

#[rustfmt::skip]
pub const COMMAND: Command = Command {
    name: "wal-dump",
    synopsis: "--data-dir D [flags]",
    summary: "Print a stopped member's log.",
    about: "Print the committed entries of a stopped member's log as JSON lines, oldest first.\n\
         After a power failure, add --all, because the member may not have saved how many entries were \
         committed.",
    takes: Takes::Operands(&[]),
    flags: &[DIRECTORIES, &[
        Flag::value("from-index", "0", "First index to print."),
        Flag::value("to-index", "", "Last index to print."),
        Flag::switch("all", "false", "Also print entries after the last one that the member knew to be committed."),
    ], KEYS],
    run,
};

/// Prints the entries that the flags ask for, and on the side which ones there are.
fn run(arguments: &Arguments, output: &mut dyn Write) -> Result<(), CommandError> {
    let from = arguments.required("from-index", plain::<u64>)?;
    let to = arguments.typed("to-index", plain::<u64>)?.map_or(u64::MAX, |index| index.saturating_add(1));
    let includes_uncommitted = arguments.is_set("all")?;
    let member = Member::open(arguments)?;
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
    let end = if includes_uncommitted { log.last() } else { log.committed() };
    let end = end.map_or(0, |at| at.index + 1);
    let mut written = Ok(());
    log.for_each(from.max(log.first()), end.min(to), |entry| {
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
