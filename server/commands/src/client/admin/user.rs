//! `kelson user`: manages the users. No message quotes an operand of `user add`, because it can hold a
//! password.

use std::ffi::OsString;
use std::io::{self, IsTerminal, Write};

use clap::{Args, Subcommand};
use kelson_proto::authpb::UserAddOptions;
use kelson_proto::etcdserverpb as pb;
use kelson_shared::base::key_text::printable;
use kelson_shared::base::secret::BOM;
use kelson_shared::rpc::client::Client;

use super::printer::Printer;
use super::{Call, PLAIN, WITH_FIELDS, change, read, role, with_session};
use crate::common::output::CommandError;
use crate::common::prompt::read_password;
use crate::common::render::json;
use crate::common::values::{Format, nonempty};

/// Manage the users, their passwords and their roles, as etcdctl does.
#[derive(Subcommand)]
pub enum Command {
    Add(Add),
    /// Delete a user.
    Delete(OfUser),
    /// Print a user's roles.
    Get {
        /// Print the permissions of each role. -w fields needs it.
        #[arg(long)]
        detail: bool,
        #[command(flatten)]
        user: OfUser,
    },
    /// List the users.
    List(Call<PLAIN>),
    /// Change a user's password.
    Passwd {
        #[command(flatten)]
        prompt: Prompt,
        #[command(flatten)]
        user: OfUser,
    },
    /// Give a user a role.
    GrantRole {
        #[command(flatten)]
        user: OfUser,
        role: String,
    },
    /// Take a role from a user.
    RevokeRole {
        #[command(flatten)]
        user: OfUser,
        role: String,
    },
}

/// Add a user.
///
/// The command asks for the password, unless the command line has it. Other users of this machine can see a
/// command line.
#[derive(Args)]
pub struct Add {
    #[arg(value_name = "USER[:PASSWORD]")]
    word: OsString,
    #[command(flatten)]
    prompt: Prompt,
    /// The password; USER is then only a name.
    #[arg(long, value_name = "PASSWORD")]
    new_user_password: Option<String>,
    /// Add a user that only a certificate's common name identifies.
    #[arg(long)]
    no_password: bool,
    #[command(flatten)]
    call: Call<WITH_FIELDS>,
}

/// The arguments of a command about one user.
#[derive(Args)]
pub struct OfUser {
    #[arg(value_name = "USER")]
    name: String,
    #[command(flatten)]
    call: Call<WITH_FIELDS>,
}

/// The flag that says how a new password is read.
#[derive(Args)]
pub struct Prompt {
    /// Ask for the password twice. With =false, read one line of standard input.
    #[arg(long, default_value = "true")]
    interactive: bool,
}

pub fn run(command: &Command, output: &mut dyn Write) -> Result<(), CommandError> {
    match command {
        Command::Add(arguments) => add(arguments, output),
        Command::Delete(user) => delete(user, output),
        Command::Get { detail, user } => get(user, *detail, output),
        Command::List(call) => list(call, output),
        Command::Passwd { prompt, user } => change_password(user, prompt, output),
        Command::GrantRole { user, role } => grant_role(user, role, output),
        Command::RevokeRole { user, role } => revoke_role(user, role, output),
    }
}

fn add(arguments: &Add, output: &mut dyn Write) -> Result<(), CommandError> {
    let Add { ref call, no_password, .. } = *arguments;
    let mut printer = Printer::new(call, output);
    let word = &*arguments.word.to_string_lossy();
    let (name, password) = match (nonempty(&arguments.new_user_password), word.split_once(':')) {
        (Some(_), _) if no_password => {
            return Err(CommandError::syntax("--no-password and --new-user-password exclude each other"));
        }
        _ if no_password => (word, String::new()),
        (Some(password), _) => (word, password.to_owned()),
        (None, Some((name, password))) => (name, password.to_owned()),
        (None, None) => (word, new_password(word, &arguments.prompt)?),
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
    let response =
        change(&call.connection, async |client| client.auth().user_add(client.request(request)).await)?;
    printer.confirmation(format!("User {name} created"), response.header)
}

fn change_password(
    OfUser { name, call }: &OfUser,
    prompt: &Prompt,
    output: &mut dyn Write,
) -> Result<(), CommandError> {
    let mut printer = Printer::new(call, output);
    let request = pb::AuthUserChangePasswordRequest {
        name: name.clone(),
        password: new_password(name, prompt)?,
        ..pb::AuthUserChangePasswordRequest::default()
    };
    let response = change(&call.connection, async |client| {
        client.auth().user_change_password(client.request(request)).await
    })?;
    printer.confirmation("Password updated", response.header)
}

/// Reads the new password of `user`. As with etcdctl, it comes before the
/// password of `--user`.
fn new_password(user: &str, prompt: &Prompt) -> Result<String, CommandError> {
    let is_interactive = prompt.interactive;
    let name = printable(user.split(':').next().unwrap_or_default());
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

fn delete(OfUser { name, call }: &OfUser, output: &mut dyn Write) -> Result<(), CommandError> {
    let mut printer = Printer::new(call, output);
    let request = pb::AuthUserDeleteRequest { name: name.clone() };
    let response =
        change(&call.connection, async |client| client.auth().user_delete(client.request(request)).await)?;
    printer.confirmation(format!("User {name} deleted"), response.header)
}

fn get(
    OfUser { name, call }: &OfUser,
    is_detailed: bool,
    output: &mut dyn Write,
) -> Result<(), CommandError> {
    if call.write_out == Format::Fields && !is_detailed {
        return Err(CommandError::syntax("--write-out=fields needs --detail"));
    }
    let mut printer = Printer::new(call, output);
    let request = pb::AuthUserGetRequest { name: name.clone() };
    let get = async |client: &Client| client.auth().user_get(client.request(request.clone())).await;
    if !is_detailed {
        let user = read(&call.connection, get)?;
        let roles: String = user.roles.iter().map(|role| format!(" {role}")).collect();
        let json = json::response(user.header, [("roles", json::strings(&user.roles))]);
        return printer.result([format!("User: {name}"), format!("Roles:{roles}")], &json);
    }
    with_session(&call.connection, async |session| {
        let user = session.read(get).await?;
        printer.line(format!("User: {name}"))?;
        for role in &user.roles {
            printer.line("")?;
            role::show(session, role, &mut printer).await?;
        }
        Ok(())
    })
}

fn list(call: &Call<PLAIN>, output: &mut dyn Write) -> Result<(), CommandError> {
    let mut printer = Printer::new(call, output);
    let list = read(&call.connection, async |client| {
        client.auth().user_list(client.request(pb::AuthUserListRequest {})).await
    })?;
    printer.result(&list.users, &json::response(list.header, [("users", json::strings(&list.users))]))
}

fn grant_role(
    OfUser { name, call }: &OfUser,
    role: &str,
    output: &mut dyn Write,
) -> Result<(), CommandError> {
    let mut printer = Printer::new(call, output);
    let line = format!("Role {role} is granted to user {name}");
    let request = pb::AuthUserGrantRoleRequest { user: name.clone(), role: role.to_owned() };
    let response = change(&call.connection, async |client| {
        client.auth().user_grant_role(client.request(request)).await
    })?;
    printer.confirmation(line, response.header)
}

fn revoke_role(
    OfUser { name, call }: &OfUser,
    role: &str,
    output: &mut dyn Write,
) -> Result<(), CommandError> {
    let mut printer = Printer::new(call, output);
    let line = format!("Role {role} is revoked from user {name}");
    let request = pb::AuthUserRevokeRoleRequest { name: name.clone(), role: role.to_owned() };
    let response = change(&call.connection, async |client| {
        client.auth().user_revoke_role(client.request(request)).await
    })?;
    printer.confirmation(line, response.header)
}
