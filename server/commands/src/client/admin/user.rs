//! `kelson user`: manages the users. No message quotes an operand of `user add`, because it can hold a
//! password.

use std::io::{self, IsTerminal, Write};

use kelson_proto::authpb::UserAddOptions;
use kelson_proto::etcdserverpb as pb;
use kelson_shared::base::key_text::printable;
use kelson_shared::base::secret::BOM;
use kelson_shared::rpc::client::Client;

use super::printer::Printer;
use super::{FIELDS_OUTPUT, PLAIN, WITH_FIELDS, change, read, role, with_session};
use crate::common::arguments::Arguments;
use crate::common::command::{Command, Takes};
use crate::common::connection;
use crate::common::flag::Flag;
use crate::common::output::CommandError;
use crate::common::prompt::read_password;
use crate::common::render::json;

#[rustfmt::skip]
const INTERACTIVE: Flag = Flag::switch("interactive", "true", "Ask for the password twice. With =false, read one line of standard input.");

/// The start of the declaration of a command that takes a user's name.
const OF_USER: Command =
    Command { synopsis: "USER [flags]", takes: Takes::Operands(&["user"]), ..WITH_FIELDS };

/// The start of the declaration of a command that takes the names of a user and of a role.
const OF_USER_AND_ROLE: Command =
    Command { synopsis: "USER ROLE [flags]", takes: Takes::Operands(&["user", "role"]), ..WITH_FIELDS };

#[rustfmt::skip]
pub const GROUP: Command = Command {
    name: "user",
    summary: "Manage the users, their passwords and their roles.",
    about: "Manage the users, their passwords and their roles, as etcdctl does.",
    takes: Takes::Subcommand(&[
        Command {
            name: "user add",
            synopsis: "USER[:PASSWORD] [flags]",
            summary: "Add a user.",
            about: "Add a user. The command asks for the password, unless the command line has it. \
                    Other users of this machine can see a command line.",
            flags: &[&[
                INTERACTIVE,
                Flag::value("new-user-password", "", "The password; USER is then only a name."),
                Flag::switch("no-password", "false", "Add a user that only a certificate's common name identifies."),
            ], FIELDS_OUTPUT, connection::FLAGS],
            run: add,
            ..OF_USER
        },
        Command { name: "user delete", summary: "Delete a user.", run: delete, ..OF_USER },
        Command {
            name: "user get",
            summary: "Print a user's roles.",
            flags: &[&[Flag::switch("detail", "false", "Print the permissions of each role. -w fields needs it.")], FIELDS_OUTPUT, connection::FLAGS],
            run: get,
            ..OF_USER
        },
        Command { name: "user list", summary: "List the users.", run: list, ..PLAIN },
        Command {
            name: "user passwd",
            summary: "Change a user's password.",
            flags: &[&[INTERACTIVE], FIELDS_OUTPUT, connection::FLAGS],
            run: change_password,
            ..OF_USER
        },
        Command { name: "user grant-role", summary: "Give a user a role.", run: grant_role, ..OF_USER_AND_ROLE },
        Command { name: "user revoke-role", summary: "Take a role from a user.", run: revoke_role, ..OF_USER_AND_ROLE },
    ]),
    ..super::GROUP
};

fn add(arguments: &Arguments, output: &mut dyn Write) -> Result<(), CommandError> {
    let mut printer = Printer::with_fields(arguments, output)?;
    let word = arguments.operands[0].as_str();
    let no_password = arguments.is_set("no-password")?;
    let (name, password) = match (arguments.supplied("new-user-password"), word.split_once(':')) {
        (Some(password), _) if no_password && !password.is_empty() => {
            return Err(CommandError::syntax("--no-password and --new-user-password exclude each other"));
        }
        _ if no_password => (word, String::new()),
        (Some(password), _) => (word, password.to_owned()),
        (None, Some((name, password))) => (name, password.to_owned()),
        (None, None) => (word, new_password(arguments)?),
    };
    // Bytes that are not UTF-8 have become this character, so the user would get another password than the
    // one that was typed.
    if password.contains(char::REPLACEMENT_CHARACTER) {
        return Err(CommandError::syntax("the password is not UTF-8"));
    }
    let request = pb::AuthUserAddRequest {
        name: name.to_owned(),
        password,
        options: Some(UserAddOptions { no_password }),
        ..pb::AuthUserAddRequest::default()
    };
    let response = change(arguments, async |client| client.auth().user_add(client.request(request)).await)?;
    printer.confirmation(format!("User {name} created"), response.header)
}

fn change_password(arguments: &Arguments, output: &mut dyn Write) -> Result<(), CommandError> {
    let mut printer = Printer::with_fields(arguments, output)?;
    let request = pb::AuthUserChangePasswordRequest {
        name: arguments.operands[0].clone(),
        password: new_password(arguments)?,
        ..pb::AuthUserChangePasswordRequest::default()
    };
    let response =
        change(arguments, async |client| client.auth().user_change_password(client.request(request)).await)?;
    printer.confirmation("Password updated", response.header)
}

/// Reads the new password of the user that the first operand names. As with etcdctl, it comes before the
/// password of `--user`.
fn new_password(arguments: &Arguments) -> Result<String, CommandError> {
    let is_interactive = arguments.is_set("interactive")?;
    let name = printable(arguments.operands[0].split(':').next().unwrap_or_default());
    let read = |prompt: String| read_password(&prompt).map(|line| line.trim_start_matches(BOM).to_owned());
    let mut password = read(format!("Password of {name}: "))?;
    if !is_interactive {
        password = password.trim().to_owned();
    }
    // A command before the pipe that has failed must not set a password that everybody knows.
    if password.is_empty() {
        return Err("the password is empty".to_owned().into());
    }
    if is_interactive && read(format!("Type password of {name} again for confirmation: "))? != password {
        return Err(CommandError::Failed(match io::stdin().is_terminal() {
            true => "the passwords differ".to_owned(),
            false => "the two lines of standard input differ; to read only one, give --interactive=false"
                .to_owned(),
        }));
    }
    Ok(password)
}

fn delete(arguments: &Arguments, output: &mut dyn Write) -> Result<(), CommandError> {
    let mut printer = Printer::with_fields(arguments, output)?;
    let name = &arguments.operands[0];
    let request = pb::AuthUserDeleteRequest { name: name.clone() };
    let response =
        change(arguments, async |client| client.auth().user_delete(client.request(request)).await)?;
    printer.confirmation(format!("User {name} deleted"), response.header)
}

fn get(arguments: &Arguments, output: &mut dyn Write) -> Result<(), CommandError> {
    let is_detailed = arguments.is_set("detail")?;
    let mut printer = match is_detailed {
        true => Printer::with_fields(arguments, output)?,
        false => Printer::new(arguments, output)?,
    };
    let name = &arguments.operands[0];
    let request = pb::AuthUserGetRequest { name: name.clone() };
    let get = async |client: &Client| client.auth().user_get(client.request(request.clone())).await;
    if !is_detailed {
        let user = read(arguments, get)?;
        let roles: String = user.roles.iter().map(|role| format!(" {role}")).collect();
        let json = json::response(user.header, [("roles", json::strings(&user.roles))]);
        return printer.result([format!("User: {name}"), format!("Roles:{roles}")], &json);
    }
    with_session(arguments, async |session| {
        let user = session.read(get).await?;
        printer.line(format!("User: {name}"))?;
        for role in &user.roles {
            printer.line("")?;
            role::show(session, role, &mut printer).await?;
        }
        Ok(())
    })
}

fn list(arguments: &Arguments, output: &mut dyn Write) -> Result<(), CommandError> {
    let mut printer = Printer::new(arguments, output)?;
    let list = read(arguments, async |client| {
        client.auth().user_list(client.request(pb::AuthUserListRequest {})).await
    })?;
    printer.result(&list.users, &json::response(list.header, [("users", json::strings(&list.users))]))
}

fn grant_role(arguments: &Arguments, output: &mut dyn Write) -> Result<(), CommandError> {
    let mut printer = Printer::with_fields(arguments, output)?;
    let user = arguments.operands[0].clone();
    let role = arguments.operands[1].clone();
    let line = format!("Role {role} is granted to user {user}");
    let request = pb::AuthUserGrantRoleRequest { user, role };
    let response =
        change(arguments, async |client| client.auth().user_grant_role(client.request(request)).await)?;
    printer.confirmation(line, response.header)
}

fn revoke_role(arguments: &Arguments, output: &mut dyn Write) -> Result<(), CommandError> {
    let mut printer = Printer::with_fields(arguments, output)?;
    let name = arguments.operands[0].clone();
    let role = arguments.operands[1].clone();
    let line = format!("Role {role} is revoked from user {name}");
    let request = pb::AuthUserRevokeRoleRequest { name, role };
    let response =
        change(arguments, async |client| client.auth().user_revoke_role(client.request(request)).await)?;
    printer.confirmation(line, response.header)
}
