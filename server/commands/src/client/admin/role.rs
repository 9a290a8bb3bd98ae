//! `kelson role`: manages the roles and their permissions.

use std::io::Write;

use bytes::Bytes;
use kelson_proto::authpb::Permission;
use kelson_proto::authpb::permission::Type;
use kelson_proto::etcdserverpb as pb;

use super::auth::ROOT;
use super::printer::Printer;
use super::{FIELDS_OUTPUT, WITH_FIELDS, change, read, with_session};
use crate::client::keys::{FROM_KEY, KeyRange, PREFIX, ZERO, end_of_prefix};
use crate::common::arguments::Arguments;
use crate::common::command::{Command, Takes};
use crate::common::connection;
use crate::common::flag::Flag;
use crate::common::output::CommandError;
use crate::common::render::json;
use crate::common::session::Session;

/// The start of the declaration of a command that takes a role's name.
const OF_ROLE: Command =
    Command { synopsis: "ROLE [flags]", takes: Takes::Operands(&["role"]), ..WITH_FIELDS };

const PERMISSION_FLAGS: &[&[Flag]] = &[&[PREFIX, FROM_KEY], FIELDS_OUTPUT, connection::FLAGS];

#[rustfmt::skip]
pub const GROUP: Command = Command {
    name: "role",
    summary: "Manage the roles and their permissions.",
    about: "Manage the roles and their permissions, as etcdctl does.",
    takes: Takes::Subcommand(&[
        Command { name: "role add", summary: "Add a role without permissions.", run: add, ..OF_ROLE },
        Command { name: "role delete", summary: "Delete a role, and take it from its users.", run: delete, ..OF_ROLE },
        Command { name: "role get", summary: "Print a role's permissions.", run: get, ..OF_ROLE },
        Command { name: "role list", summary: "List the roles.", run: list, ..WITH_FIELDS },
        Command {
            name: "role grant-permission",
            synopsis: "ROLE read | write | readwrite KEY [RANGE_END] [flags]",
            summary: "Let a role read or write a key, or a range of keys.",
            about: "Let ROLE read or write KEY, or all keys from KEY up to but not including RANGE_END.",
            takes: Takes::Between(3, 4, "a role, a permission, a key, and at most the end of a range"),
            flags: PERMISSION_FLAGS,
            run: grant,
        },
        Command {
            name: "role revoke-permission",
            synopsis: "ROLE KEY [RANGE_END] [flags]",
            summary: "Take a permission from a role.",
            about: "Take the permission for exactly this key or range from ROLE.",
            takes: Takes::Between(2, 3, "a role, a key, and at most the end of a range"),
            flags: PERMISSION_FLAGS,
            run: revoke,
        },
    ]),
    ..super::GROUP
};

fn add(arguments: &Arguments, output: &mut dyn Write) -> Result<(), CommandError> {
    let mut printer = Printer::with_fields(arguments, output)?;
    let name = &arguments.operands[0];
    let request = pb::AuthRoleAddRequest { name: name.clone() };
    let response = change(arguments, async |client| client.auth().role_add(client.request(request)).await)?;
    printer.confirmation(format!("Role {name} created"), response.header)
}

fn delete(arguments: &Arguments, output: &mut dyn Write) -> Result<(), CommandError> {
    let mut printer = Printer::with_fields(arguments, output)?;
    let name = &arguments.operands[0];
    let request = pb::AuthRoleDeleteRequest { role: name.clone() };
    let response =
        change(arguments, async |client| client.auth().role_delete(client.request(request)).await)?;
    printer.confirmation(format!("Role {name} deleted"), response.header)
}

fn list(arguments: &Arguments, output: &mut dyn Write) -> Result<(), CommandError> {
    let mut printer = Printer::with_fields(arguments, output)?;
    let list = read(arguments, async |client| {
        client.auth().role_list(client.request(pb::AuthRoleListRequest {})).await
    })?;
    let json = json::response(list.header, [("roles", json::strings(&list.roles))]);
    printer.result_with_fields(&list.roles, &json, |fields| {
        fields.header(list.header).quoted_list("Roles", &list.roles);
    })
}

fn get(arguments: &Arguments, output: &mut dyn Write) -> Result<(), CommandError> {
    let mut printer = Printer::with_fields(arguments, output)?;
    with_session(arguments, async |session| show(session, &arguments.operands[0], &mut printer).await)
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

fn grant(arguments: &Arguments, output: &mut dyn Write) -> Result<(), CommandError> {
    let mut printer = Printer::with_fields(arguments, output)?;
    let name = &arguments.operands[0];
    let kind = Type::from_str_name(&arguments.operands[1].to_uppercase())
        .ok_or_else(|| CommandError::syntax("the permission must be read, write or readwrite"))?;
    let KeyRange { key, range_end } = range(arguments, 2)?;
    let request = pb::AuthRoleGrantPermissionRequest {
        name: name.clone(),
        perm: Some(Permission { perm_type: kind.into(), key, range_end }),
    };
    let response =
        change(arguments, async |client| client.auth().role_grant_permission(client.request(request)).await)?;
    printer.confirmation(format!("Role {name} updated"), response.header)
}

fn revoke(arguments: &Arguments, output: &mut dyn Write) -> Result<(), CommandError> {
    let mut printer = Printer::with_fields(arguments, output)?;
    let role = arguments.operands[0].clone();
    let KeyRange { key, range_end } = range(arguments, 1)?;
    let typed = &arguments.operand_bytes()[1][..];
    let subject = match range_end.is_empty() {
        true => [b"key ", typed].concat(),
        false => [&b"range "[..], &interval(typed, &range_end)].concat(),
    };
    let line = [&b"Permission of "[..], &subject, b" is revoked from role ", role.as_bytes()].concat();
    let request = pb::AuthRoleRevokePermissionRequest { role, key, range_end };
    let response = change(arguments, async |client| {
        client.auth().role_revoke_permission(client.request(request)).await
    })?;
    printer.confirmation(line, response.header)
}

/// Reads `KEY [RANGE_END]` from the operands that begin at `first`, with `--prefix` and `--from-key`.
fn range(arguments: &Arguments, first: usize) -> Result<KeyRange, CommandError> {
    let operands = arguments.operand_bytes().split_off(first);
    let range = KeyRange::new(operands, arguments.is_set("prefix")?, arguments.is_set("from-key")?)?;
    // A permission has no empty key. etcdctl makes it the smallest key, and drops RANGE_END.
    Ok(match range.key.is_empty() {
        true => KeyRange { key: ZERO, range_end: Bytes::new() },
        false => range,
    })
}
