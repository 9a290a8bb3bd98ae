//! `kelson downgrade`: validates, enables and cancels a downgrade of the cluster.

use std::io::Write;

use clap::Subcommand;
use kelson_proto::etcdserverpb::DowngradeRequest;
use kelson_proto::etcdserverpb::downgrade_request::DowngradeAction;
use kelson_shared::rpc::client::Client;

use super::printer::Printer;
use super::{Call, PLAIN, change, read};
use crate::common::output::CommandError;
use crate::common::render::json;

/// Prepare the cluster for the previous release, as etcdctl does.
///
/// VERSION is 3.6, which stands for that release.
#[derive(Subcommand)]
pub enum Command {
    /// Check that a downgrade to this version is possible.
    Validate {
        version: String,
        #[command(flatten)]
        call: Call<PLAIN>,
    },
    /// Keep the data readable for this version.
    Enable {
        version: String,
        #[command(flatten)]
        call: Call<PLAIN>,
    },
    /// End the downgrade.
    Cancel(Call<PLAIN>),
}

pub fn run(command: &Command, output: &mut dyn Write) -> Result<(), CommandError> {
    let (action, version, call) = match command {
        Command::Validate { version, call } => (DowngradeAction::Validate, version.clone(), call),
        Command::Enable { version, call } => (DowngradeAction::Enable, version.clone(), call),
        Command::Cancel(call) => (DowngradeAction::Cancel, String::new(), call),
    };
    let mut printer = Printer::new(call, output);
    let request = DowngradeRequest { action: action.into(), version };
    let send = async |client: &Client| client.maintenance().downgrade(client.request(request.clone())).await;
    let response = match action {
        DowngradeAction::Validate => read(&call.connection, send)?,
        _ => change(&call.connection, send)?,
    };
    let word = action.as_str_name().to_lowercase();
    let version = &response.version;
    let json = json::response(response.header, [("version", json::string(version))]);
    printer.result([format!("Downgrade {word} success, cluster version {version}")], &json)
}
