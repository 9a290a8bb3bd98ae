//! `kelson auth`: enables and disables auth. As with etcdctl, only `status` has a JSON format.

use std::io::Write;

use clap::Subcommand;
use kelson_proto::etcdserverpb as pb;
use kelson_shared::rpc::client::Client;
use kelson_shared::rpc::errors::ClientError;

use super::printer::Printer;
use super::{Call, PLAIN, change, read, with_session};
use crate::common::connection::Connection;
use crate::common::output::CommandError;
use crate::common::render::json;
use crate::common::session::Session;

/// The name of the user, and of the role, that may do everything.
pub(super) const ROOT: &str = "root";

/// Enable or disable auth, as etcdctl does.
///
/// `kelson user` and `kelson role` say who may do what.
#[derive(Subcommand)]
pub enum Command {
    /// Require a user for each request.
    ///
    /// The user root must exist. If it lacks the role root, that role is added and granted.
    Enable(Connection),
    /// Give every client full access.
    Disable(Connection),
    /// Show whether auth is enabled.
    Status(Call<PLAIN>),
}

pub fn run(command: &Command, output: &mut dyn Write) -> Result<(), CommandError> {
    match command {
        Command::Enable(connection) => enable(connection, output),
        Command::Disable(connection) => disable(connection, output),
        Command::Status(call) => status(call, output),
    }
}

fn enable(connection: &Connection, output: &mut dyn Write) -> Result<(), CommandError> {
    let enable =
        async |client: &Client| client.auth().auth_enable(client.request(pb::AuthEnableRequest {})).await;
    with_session(connection, async |session| match session.change(enable).await {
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

fn disable(connection: &Connection, output: &mut dyn Write) -> Result<(), CommandError> {
    change(connection, async |client| {
        client.auth().auth_disable(client.request(pb::AuthDisableRequest {})).await
    })?;
    Ok(writeln!(output, "Authentication Disabled")?)
}

fn status(call: &Call<PLAIN>, output: &mut dyn Write) -> Result<(), CommandError> {
    let mut printer = Printer::new(call, output);
    let status = read(&call.connection, async |client| {
        client.auth().auth_status(client.request(pb::AuthStatusRequest {})).await
    })?;
    let enabled = status.enabled.to_string();
    let revision = status.auth_revision.to_string();
    let lines = [format!("Authentication Status: {enabled}"), format!("AuthRevision: {revision}")];
    printer.result(lines, &json::response(status.header, [("enabled", enabled), ("authRevision", revision)]))
}
