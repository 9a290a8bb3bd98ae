//! `kelson downgrade`: validates, enables and cancels a downgrade of the cluster.

use std::io::Write;

use kelson_proto::etcdserverpb::DowngradeRequest;
use kelson_proto::etcdserverpb::downgrade_request::DowngradeAction;
use kelson_shared::rpc::client::Client;

use super::printer::Printer;
use super::{PLAIN, change, read};
use crate::common::arguments::Arguments;
use crate::common::command::{Command, Takes};
use crate::common::output::CommandError;
use crate::common::render::json;

#[rustfmt::skip]
pub const GROUP: Command = Command {
    name: "downgrade",
    summary: "Prepare the cluster for the previous release.",
    about: "Prepare the cluster for the previous release, as etcdctl does. VERSION is 3.6, which stands for that release.",
    takes: Takes::Subcommand(&[
        Command {
            name: "downgrade validate",
            synopsis: "VERSION [flags]",
            summary: "Check that a downgrade to this version is possible.",
            takes: Takes::Operands(&["version"]),
            run: |arguments, output| run(DowngradeAction::Validate, arguments, output),
            ..PLAIN
        },
        Command {
            name: "downgrade enable",
            synopsis: "VERSION [flags]",
            summary: "Keep the data readable for this version.",
            takes: Takes::Operands(&["version"]),
            run: |arguments, output| run(DowngradeAction::Enable, arguments, output),
            ..PLAIN
        },
        Command {
            name: "downgrade cancel",
            summary: "End the downgrade.",
            run: |arguments, output| run(DowngradeAction::Cancel, arguments, output),
            ..PLAIN
        },
    ]),
    ..super::GROUP
};

fn run(action: DowngradeAction, arguments: &Arguments, output: &mut dyn Write) -> Result<(), CommandError> {
    let mut printer = Printer::new(arguments, output)?;
    let request = DowngradeRequest {
        action: action.into(),
        version: arguments.operands.first().cloned().unwrap_or_default(),
    };
    let call = async |client: &Client| client.maintenance().downgrade(client.request(request.clone())).await;
    let response = match action {
        DowngradeAction::Validate => read(arguments, call)?,
        _ => change(arguments, call)?,
    };
    let word = action.as_str_name().to_lowercase();
    let version = &response.version;
    let json = json::response(response.header, [("version", json::string(version))]);
    printer.result([format!("Downgrade {word} success, cluster version {version}")], &json)
}
