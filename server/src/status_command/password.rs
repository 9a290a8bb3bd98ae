//! Completes `--user` with a password.

use crate::auth::prompt::read_password;
use crate::status_page::report::Login;

/// Returns the login for `--user` and `--password`. Without a password in either, reads one from standard input.
pub(super) fn login(user: &str, password: Option<&str>) -> Result<Login, String> {
    let (name, password) = match (password, user.split_once(':')) {
        (Some(password), _) => (user, password.to_owned()),
        (None, Some((name, password))) => (name, password.to_owned()),
        (None, None) => (
            user,
            read_password("Password: ").map_err(|error| format!("cannot read the password: {error}"))?,
        ),
    };
    Ok(Login {
        name: name.to_owned(),
        password,
    })
}
