//! `kelson alarm`: lists and clears the alarms.

use std::io::Write;

use clap::Subcommand;
use kelson_proto::etcdserverpb::alarm_request::AlarmAction;
use kelson_proto::etcdserverpb::{AlarmMember, AlarmRequest, AlarmResponse, AlarmType};

use super::printer::Printer;
use super::{Call, WITH_FIELDS, with_session};
use crate::common::output::CommandError;
use crate::common::render::json;
use crate::common::session::{Failure, Session};

/// List or clear the alarms, as etcdctl does.
///
/// NOSPACE refuses writes that need space, and CORRUPT refuses requests for keys.
#[derive(Subcommand)]
pub enum Command {
    /// Print each alarm, with the decimal id of its member.
    List(Call<WITH_FIELDS>),
    /// Clear all alarms, and print them.
    Disarm(Call<WITH_FIELDS>),
}

pub fn run(command: &Command, output: &mut dyn Write) -> Result<(), CommandError> {
    match command {
        Command::List(call) => list(call, output),
        Command::Disarm(call) => disarm(call, output),
    }
}

/// Returns the alarms of all members.
pub(super) async fn active(session: &mut Session) -> Result<AlarmResponse, Failure> {
    let request = AlarmRequest { action: AlarmAction::Get.into(), ..AlarmRequest::default() };
    session.read(async |client| client.maintenance().alarm(client.request(request)).await).await
}

/// Returns the name of the kind of `alarm`, or its number if this release does not know it.
pub(super) fn kind(alarm: &AlarmMember) -> String {
    AlarmType::try_from(alarm.alarm)
        .map_or_else(|_| alarm.alarm.to_string(), |kind| kind.as_str_name().to_owned())
}

fn list(call: &Call<WITH_FIELDS>, output: &mut dyn Write) -> Result<(), CommandError> {
    let mut printer = Printer::new(call, output);
    let response = with_session(&call.connection, async |session| Ok(active(session).await?))?;
    print(&response, &mut printer)
}

fn disarm(call: &Call<WITH_FIELDS>, output: &mut dyn Write) -> Result<(), CommandError> {
    let mut printer = Printer::new(call, output);
    let cleared_alarms = with_session(&call.connection, async |session| {
        let mut cleared_alarms = AlarmResponse::default();
        for AlarmMember { member_id, alarm } in active(session).await?.alarms {
            let action = AlarmAction::Deactivate.into();
            let request = AlarmRequest { action, member_id, alarm };
            let clearing =
                session.change(async |client| client.maintenance().alarm(client.request(request)).await);
            cleared_alarms.alarms.extend(clearing.await?.alarms);
        }
        Ok(cleared_alarms)
    })?;
    print(&cleared_alarms, &mut printer)
}

fn print(response: &AlarmResponse, printer: &mut Printer<'_>) -> Result<(), CommandError> {
    let line = |alarm: &AlarmMember| match alarm.member_id {
        0 => format!("alarm:{}", kind(alarm)),
        id => format!("memberID:{id} alarm:{}", kind(alarm)),
    };
    let object = |alarm: &AlarmMember| {
        json::object([("memberID", alarm.member_id.to_string()), ("alarm", alarm.alarm.to_string())])
    };
    let alarms = json::array(response.alarms.iter().map(object));
    let json = json::response(response.header, [("alarms", alarms)]);
    printer.result_with_fields(response.alarms.iter().map(line), &json, |fields| {
        fields.header(response.header);
        for alarm in &response.alarms {
            fields.id("MemberID", alarm.member_id).plain("AlarmType", kind(alarm)).end_item();
        }
    })
}
