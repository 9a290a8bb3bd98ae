//! `kelson move-leader`: finds the leader, which alone can transfer its leadership, and sends it the request.

use std::io::Write;

use clap::Args;
use kelson_proto::etcdserverpb as pb;

use super::printer::Printer;
use super::roster::{Roster, reach};
use super::{Call, PLAIN, with_session};
use crate::common::choice::requiring_leader;
use crate::common::output::CommandError;
use crate::common::render::json;
use crate::common::session::Session;

/// Transfer the leadership to the voter that has this hexadecimal id, name or peer URL.
///
/// The endpoints need not include the leader, unless that is a witness.
#[derive(Args)]
pub struct MoveLeader {
    member: String,
    #[command(flatten)]
    call: Call<PLAIN>,
}

pub fn run(MoveLeader { member, call }: &MoveLeader, output: &mut dyn Write) -> Result<(), CommandError> {
    let mut printer = Printer::new(call, output);
    let (leader, target_id, response) = with_session(&call.connection, async |session| {
        let roster = Roster::read(session).await?;
        let target_id = roster.find(member)?.id;
        let leader = turn_to_leader(session, &roster).await?;
        let request = pb::MoveLeaderRequest { target_id };
        let moving =
            session.change(async |client| client.maintenance().move_leader(client.request(request)).await);
        Ok((leader, target_id, moving.await?))
    })?;
    let line = format!("Leadership transferred from {leader:x} to {target_id:x}");
    printer.result([line], &json::response(response.header, []))
}

/// Connects `session` to the leader, and returns the leader's id.
async fn turn_to_leader(session: &mut Session, roster: &Roster) -> Result<u64, CommandError> {
    let asking = session.read(async |client| {
        let request = requiring_leader(client.request(pb::StatusRequest {}));
        client.maintenance().status(request).await
    });
    let status = asking.await?;
    let id = status.leader;
    if status.header.is_some_and(|header| header.member_id == id) {
        return Ok(id);
    }
    let leader = roster.0.members.iter().find(|member| member.id == id);
    let leader = leader.ok_or_else(|| "the leader has just changed; repeat the command".to_owned())?;
    let client = reach(session, leader, session.client.access.timeout).await;
    session.client = client.ok_or_else(|| {
        format!(
            "the leader {} responds at no endpoint and at no client URL that it advertises; add its address to --endpoints",
            leader.name
        )
    })?;
    Ok(id)
}
