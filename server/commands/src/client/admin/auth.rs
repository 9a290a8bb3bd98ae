//! `kelson auth`: enables and disables auth. As with etcdctl, only `status` has a JSON format.

use std::io::Write;

use kelson_proto::etcdserverpb as pb;
use kelson_shared::rpc::client::Client;
use kelson_shared::rpc::errors::ClientError;

use super::printer::Printer;
use super::{PLAIN, change, read, with_session};
use crate::common::arguments::Arguments;
use crate::common::command::{Command, Takes};
use crate::common::connection;
use crate::common::output::CommandError;
use crate::common::render::json;
use crate::common::session::Session;

/// The name of the user, and of the role, that may do everything.
pub(super) const ROOT: &str = "root";

#[rustfmt::skip]
pub const GROUP: Command = Command {
    name: "auth",
    summary: "Enable or disable auth.",
    about: "Enable or disable auth, as etcdctl does. `kelson user` and `kelson role` say who may do what.",
    takes: Takes::Subcommand(&[
        Command {
            name: "auth enable",
            summary: "Require a user for each request.",
            about: "Require a user for each request. The user root must exist. If it lacks the role root, that role is added and granted.",
            flags: &[connection::FLAGS],
            run: enable,
            ..PLAIN
        },
        Command { name: "auth disable", summary: "Give every client full access.", flags: &[connection::FLAGS], run: disable, ..PLAIN },
        Command { name: "auth status", summary: "Show whether auth is enabled.", run: status, ..PLAIN },
    ]),
    ..super::GROUP
};

fn enable(arguments: &Arguments, output: &mut dyn Write) -> Result<(), CommandError> {
    let enable =
        async |client: &Client| client.auth().auth_enable(client.request(pb::AuthEnableRequest {})).await;
    with_session(arguments, async |session| match session.change(enable).await {
        Err(failure) if failure.status.message() == ClientError::RootRoleNotExist.text() => {
            create_root_role(session).await?;
            Ok(session.change(enable).await?)
        }
        result => Ok(result?),
    })?;
    Ok(writeln!(output, "Authentication Enabled")?)
}

/// Adds the role `root`, and grants it to the user `root`. As with etcdctl, that fails if the role exists.
async fn create_root_role(session: &mut Session) -> Result<(), CommandError> {
    let role = pb::AuthRoleAddRequest { name: ROOT.to_owned() };
    let adding = session.change(async |client| client.auth().role_add(client.request(role)).await);
    adding.await.map_err(|failure| {
        format!(
            "the user root lacks the role root; run `kelson user grant-role root root` ({})",
            failure.text
        )
    })?;
    let grant = pb::AuthUserGrantRoleRequest { user: ROOT.to_owned(), role: ROOT.to_owned() };
    session.change(async |client| client.auth().user_grant_role(client.request(grant)).await).await?;
    Ok(())
}

fn disable(arguments: &Arguments, output: &mut dyn Write) -> Result<(), CommandError> {
    change(arguments, async |client| {
        client.auth().auth_disable(client.request(pb::AuthDisableRequest {})).await
    })?;
    Ok(writeln!(output, "Authentication Disabled")?)
}

fn status(arguments: &Arguments, output: &mut dyn Write) -> Result<(), CommandError> {
    let mut printer = Printer::new(arguments, output)?;
    let status = read(arguments, async |client| {
        client.auth().auth_status(client.request(pb::AuthStatusRequest {})).await
    })?;
    let enabled = status.enabled.to_string();
    let revision = status.auth_revision.to_string();
    let lines = [format!("Authentication Status: {enabled}"), format!("AuthRevision: {revision}")];
    printer.result(lines, &json::response(status.header, [("enabled", enabled), ("authRevision", revision)]))
}
