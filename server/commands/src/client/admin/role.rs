//! `kelson role`: manages the roles and their permissions.

use std::io::Write;

use bytes::Bytes;
use clap::{Args, Subcommand};
use kelson_proto::authpb::Permission;
use kelson_proto::authpb::permission::Type;
use kelson_proto::etcdserverpb as pb;

use super::auth::ROOT;
use super::printer::Printer;
use super::{Call, WITH_FIELDS, change, read, with_session};
use crate::client::keys::{KeyRange, Range, ZERO, end_of_prefix};
use crate::common::output::CommandError;
use crate::common::render::json;
use crate::common::session::Session;

/// Manage the roles and their permissions, as etcdctl does.
#[derive(Subcommand)]
pub enum Command {
    /// Add a role without permissions.
    Add(OfRole),
    /// Delete a role, and take it from its users.
    Delete(OfRole),
    /// Print a role's permissions.
    Get(OfRole),
    /// List the roles.
    List(Call<WITH_FIELDS>),
    /// Let ROLE read or write KEY, or all keys from KEY up to but not including RANGE_END.
    GrantPermission {
        role: String,
        #[arg(value_name = "read|write|readwrite", value_parser = permission)]
        kind: Type,
        #[command(flatten)]
        range: Range,
        #[command(flatten)]
        call: Call<WITH_FIELDS>,
    },
    /// Take the permission for exactly this key or range from ROLE.
    RevokePermission {
        role: String,
        #[command(flatten)]
        range: Range,
        #[command(flatten)]
        call: Call<WITH_FIELDS>,
    },
}

/// The arguments of a command about one role.
#[derive(Args)]
pub struct OfRole {
    #[arg(value_name = "ROLE")]
    name: String,
    #[command(flatten)]
    call: Call<WITH_FIELDS>,
}

pub fn run(command: &Command, output: &mut dyn Write) -> Result<(), CommandError> {
    match command {
        Command::Add(arguments) => add(arguments, output),
        Command::Delete(arguments) => delete(arguments, output),
        Command::Get(arguments) => get(arguments, output),
        Command::List(call) => list(call, output),
        Command::GrantPermission { role, kind, range, call } => grant(role, *kind, range, call, output),
        Command::RevokePermission { role, range, call } => revoke(role.clone(), range, call, output),
    }
}

fn add(OfRole { name, call }: &OfRole, output: &mut dyn Write) -> Result<(), CommandError> {
    let mut printer = Printer::new(call, output);
    let request = pb::AuthRoleAddRequest { name: name.clone() };
    let response =
        change(&call.connection, async |client| client.auth().role_add(client.request(request)).await)?;
    printer.confirmation(format!("Role {name} created"), response.header)
}

fn delete(OfRole { name, call }: &OfRole, output: &mut dyn Write) -> Result<(), CommandError> {
    let mut printer = Printer::new(call, output);
    let request = pb::AuthRoleDeleteRequest { role: name.clone() };
    let response =
        change(&call.connection, async |client| client.auth().role_delete(client.request(request)).await)?;
    printer.confirmation(format!("Role {name} deleted"), response.header)
}

fn list(call: &Call<WITH_FIELDS>, output: &mut dyn Write) -> Result<(), CommandError> {
    let mut printer = Printer::new(call, output);
    let list = read(&call.connection, async |client| {
        client.auth().role_list(client.request(pb::AuthRoleListRequest {})).await
    })?;
    let json = json::response(list.header, [("roles", json::strings(&list.roles))]);
    printer.result_with_fields(&list.roles, &json, |fields| {
        fields.header(list.header).quoted_list("Roles", &list.roles);
    })
}

fn get(OfRole { name, call }: &OfRole, output: &mut dyn Write) -> Result<(), CommandError> {
    let mut printer = Printer::new(call, output);
    with_session(&call.connection, async |session| show(session, name, &mut printer).await)
}

/// Reads the permissions of the role `name`, and prints them.
pub(super) async fn show(
    session: &mut Session,
    name: &str,
    printer: &mut Printer<'_>,
) -> Result<(), CommandError> {
    let request = pb::AuthRoleGetRequest { role: name.to_owned() };
    let role =
        session.read(async |client| client.auth().role_get(client.request(request.clone())).await).await?;
    let mut lines = vec![format!("Role {name}").into_bytes()];
    for (heading, kind) in [("KV Read:", Type::Read), ("KV Write:", Type::Write)] {
        lines.push(heading.into());
        if name == ROOT && role.perm.is_empty() {
            lines.push("\t[, <open ended>".into());
        }
        let applies = |permission: &&Permission| {
            [kind.into(), i32::from(Type::Readwrite)].contains(&permission.perm_type)
        };
        lines.extend(role.perm.iter().filter(applies).map(permission_line));
    }
    let object = |permission: &Permission| {
        json::object([
            ("permType", permission.perm_type.to_string()),
            ("key", json::base64(&permission.key)),
            ("range_end", json::base64(&permission.range_end)),
        ])
    };
    let json = json::response(role.header, [("perm", json::array(role.perm.iter().map(object)))]);
    printer.result_with_fields(lines, &json, |fields| {
        fields.header(role.header);
        for permission in &role.perm {
            // etcdctl puts a second space before the type.
            fields.plain("PermType", format_args!(" {}", permission.perm_type().as_str_name()));
            fields.quoted("Key", &permission.key).quoted("RangeEnd", &permission.range_end);
        }
    })
}

fn permission_line(Permission { key, range_end, .. }: &Permission) -> Vec<u8> {
    match range_end {
        end if end.is_empty() => [&b"\t"[..], key].concat(),
        end if !key.is_empty() && *end == end_of_prefix(key) => {
            [&b"\t"[..], &interval(key, end), b" (prefix ", key, b")"].concat()
        }
        end => [&b"\t"[..], &interval(key, end)].concat(),
    }
}

fn interval(key: &[u8], range_end: &Bytes) -> Vec<u8> {
    match *range_end == ZERO {
        true => [b"[", key, b", <open ended>"].concat(),
        false => [b"[", key, b", ", range_end, b")"].concat(),
    }
}

fn grant(
    name: &str,
    kind: Type,
    range: &Range,
    call: &Call<WITH_FIELDS>,
    output: &mut dyn Write,
) -> Result<(), CommandError> {
    let mut printer = Printer::new(call, output);
    let KeyRange { key, range_end } = permitted_keys(range)?;
    let request = pb::AuthRoleGrantPermissionRequest {
        name: name.to_owned(),
        perm: Some(Permission { perm_type: kind.into(), key, range_end }),
    };
    let response = change(&call.connection, async |client| {
        client.auth().role_grant_permission(client.request(request)).await
    })?;
    printer.confirmation(format!("Role {name} updated"), response.header)
}

fn revoke(
    role: String,
    range: &Range,
    call: &Call<WITH_FIELDS>,
    output: &mut dyn Write,
) -> Result<(), CommandError> {
    let mut printer = Printer::new(call, output);
    let KeyRange { key, range_end } = permitted_keys(range)?;
    let typed = &range.typed_key()[..];
    let subject = match range_end.is_empty() {
        true => [b"key ", typed].concat(),
        false => [&b"range "[..], &interval(typed, &range_end)].concat(),
    };
    let line = [&b"Permission of "[..], &subject, b" is revoked from role ", role.as_bytes()].concat();
    let request = pb::AuthRoleRevokePermissionRequest { role, key, range_end };
    let response = change(&call.connection, async |client| {
        client.auth().role_revoke_permission(client.request(request)).await
    })?;
    printer.confirmation(line, response.header)
}

fn permission(text: &str) -> Result<Type, &'static str> {
    Type::from_str_name(&text.to_uppercase()).ok_or("the permission must be read, write or readwrite")
}

fn permitted_keys(range: &Range) -> Result<KeyRange, CommandError> {
    let range = range.keys()?;
    // A permission has no empty key. etcdctl makes it the smallest key, and drops RANGE_END.
    Ok(match range.key.is_empty() {
        true => KeyRange { key: ZERO, range_end: Bytes::new() },
        false => range,
    })
}
