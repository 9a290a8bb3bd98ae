//! [`ConnectionFlags`]: how a subcommand reaches a cluster. The flags are named after etcdctl's and read its variables.

use std::path::PathBuf;
use std::time::Duration;

use crate::cli::prompt::read_password;
use crate::config::flags::go_value;
use crate::config::flags::parse::{self, Arity, Given, GrammarError};
use crate::config::tls::{KeyPairFiles, PolicySettings, TlsSettings, TlsVersion};
use crate::config::tls_policy::Policy;
use crate::config::urls::Url;

/// The connection flags that take a value.
pub(crate) const VALUED: [&str; 7] = [
    "endpoints",
    "cacert",
    "cert",
    "key",
    "user",
    "password",
    "command-timeout",
];
/// The connection flag that takes none.
pub(crate) const SKIP_VERIFY: &str = "insecure-skip-tls-verify";

/// The part of a command's help that describes the connection flags, apart from `--endpoints`.
pub(crate) const USAGE: &str = "  --cacert ''                         CA bundle that verifies the members; by default the system's.
  --cert '', --key ''                 Client certificate and its key.
  --insecure-skip-tls-verify 'false'  Accept any certificate from the members.
  --user ''                           NAME or NAME:PASSWORD. A missing password is read from standard input.
  --password ''                       Password; --user is then only a name.
  --command-timeout '10s'             Time limit for each endpoint.

  A flag that is not given is read from etcdctl's variable for it, such as ETCDCTL_ENDPOINTS or ETCDCTL_CACERT.
";

/// Parses a command line of the connection flags and the `own` flags, which all take a value.
pub(crate) fn parse(arguments: &[String], own: &[&str]) -> Result<Vec<Given>, GrammarError> {
    parse_with_switches(arguments, own, &[])
}

/// As [`parse()`], for a command that also has `switches`, which take no value.
pub(crate) fn parse_with_switches(
    arguments: &[String],
    own: &[&str],
    switches: &[&str],
) -> Result<Vec<Given>, GrammarError> {
    let arity = |name: &str| match name {
        name if name == SKIP_VERIFY || switches.contains(&name) => Some(Arity::Boolean),
        name => (VALUED.contains(&name) || own.contains(&name)).then_some(Arity::Valued),
    };
    let line = parse::parse(arguments, arity, |_, _| Ok(())).map_err(|error| match error {
        GrammarError::Help => error,
        _ => GrammarError::Value(error.explain(&[&VALUED[..], own, switches, &[SKIP_VERIFY]].concat())),
    })?;
    match line.stray {
        Some(_) => Err(GrammarError::Value("it takes only flags".to_owned())),
        None => Ok(line.flags),
    }
}

/// Returns the last value of the flag `name` in `flags`, or else that of etcdctl's variable for it; `None` if it is empty.
/// A command's own flags have no variable: `ETCDCTL_PEER_URLS`, left from a `member add`, must not select a member to remove.
pub(crate) fn value_of(flags: &[Given], name: &str) -> Option<String> {
    let given =
        (flags.iter()).rfind(|given| given.name == name || (given.name == "w" && name == "write-out"));
    let value = given.map(|given| given.value.clone());
    let is_inherited = VALUED.contains(&name) || [SKIP_VERIFY, "write-out", "prefix"].contains(&name);
    let inherited = || std::env::var(variable_of(name)).ok().filter(|_| is_inherited);
    value.or_else(inherited).filter(|text| !text.is_empty())
}

/// Whether the value of `--write-out` asks for JSON rather than text.
pub(crate) fn is_json(write_out: Option<String>) -> Result<bool, String> {
    match write_out.as_deref() {
        None | Some("simple" | "table") => Ok(false),
        Some("json") => Ok(true),
        _ => Err(invalid("write-out")("expected simple or json".to_owned())),
    }
}

/// Returns the name of etcdctl's environment variable for the flag `name`.
pub(crate) fn variable_of(name: &str) -> String {
    format!("ETCDCTL_{}", name.to_uppercase().replace('-', "_"))
}

/// Returns a function that names the flag `name` in the cause of an error.
pub(crate) fn invalid(name: &'static str) -> impl Fn(String) -> String {
    move |cause| format!("invalid value for --{name}: {cause}")
}

/// Returns Go's default TLS versions and cipher suites, which etcdctl uses.
pub(crate) fn tls_policy() -> Result<Policy, String> {
    let settings = PolicySettings {
        min: TlsVersion::Tls12,
        max: None,
        cipher_suites: Vec::new(),
    };
    Ok(Policy::new(&settings)?.0)
}

/// The parsed flags. It has no `Debug`, because it can hold a password.
pub(crate) struct ConnectionFlags {
    pub endpoints: Vec<Url>,
    pub tls: TlsSettings,
    pub timeout: Duration,
    user: Option<String>,
    password: Option<String>,
}

impl ConnectionFlags {
    /// Reads the flags from `text`, which returns the value of a flag or of its variable.
    pub(crate) fn new(text: impl Fn(&str) -> Option<String>) -> Result<Self, String> {
        let or = |name, default: &str| text(name).unwrap_or_else(|| default.to_owned());
        let tls = TlsSettings {
            key_pair: match (text("cert"), text("key")) {
                (Some(certificate), Some(key)) => Some(KeyPairFiles {
                    certificate: certificate.into(),
                    key: key.into(),
                }),
                (None, None) => None,
                _ => return Err("--cert and --key must be given together".to_owned()),
            },
            trusted_ca_file: text("cacert").map(PathBuf::from),
            self_signed: go_value::parse_bool(&or(SKIP_VERIFY, "false")).map_err(invalid(SKIP_VERIFY))?,
            ..TlsSettings::default()
        };
        let url = |endpoint: &str| Url::of_endpoint(endpoint, tls.is_set_for_dialing());
        let listed = or("endpoints", "127.0.0.1:2379");
        let endpoints: Result<_, _> = listed.split(',').map(url).collect();
        let timeout = go_value::parse_duration(&or("command-timeout", "10s"));
        Ok(Self {
            endpoints: endpoints.map_err(invalid("endpoints"))?,
            tls,
            timeout: timeout.map_err(invalid("command-timeout"))?.length(),
            user: text("user"),
            password: text("password"),
        })
    }

    /// Reads a missing password now, for a command that connects repeatedly.
    pub(crate) fn with_password(mut self) -> Result<Self, String> {
        (self.user, self.password) = self.credentials()?.unzip();
        Ok(self)
    }

    /// Returns the user's name and password, if there is a user. Without a password, reads one from standard input.
    pub(crate) fn credentials(&self) -> Result<Option<(String, String)>, String> {
        let Some(user) = self.user.as_deref() else {
            return Ok(None);
        };
        let read =
            || read_password("Password: ").map_err(|error| format!("cannot read the password: {error}"));
        let (name, password) = match (&self.password, user.split_once(':')) {
            (Some(password), _) => (user, password.clone()),
            (None, Some((name, password))) => (name, password.to_owned()),
            (None, None) => (user, read()?),
        };
        Ok(Some((name.to_owned(), password)))
    }
}
