//! [`Connection`]: etcdctl's flags for reaching a cluster. `endpoint.rs` reads one endpoint, and `failure.rs`
//! finds the flag that is to blame for a failed connection.
//!
//! These details differ from etcdctl:
//!
//! * A flag may override its variable, and an empty variable counts as unset.
//! * If `--endpoints` is repeated, the endpoints of the later flag are preferred. A URL's user and path, and
//!   empty items, are ignored.
//! * `--endpoints` and `ETCDCTL_ENDPOINTS` override the variable of `--discovery-srv`. With
//!   `--insecure-discovery=false`, a member's certificate must name both the domain and the member's host.
//! * Without `--keepalive-time`, only `watch`, `defrag`, `compact` and `endpoint hashkv` send pings.
//! * `--debug`, `--max-recv-bytes` and `--max-request-bytes` are accepted without effect. So are `--hex`,
//!   except by the commands for keys and by `member`, and `--write-out`, by a command with only one format.

pub(crate) mod endpoint;
pub(crate) mod failure;

use std::path::PathBuf;
use std::time::Duration;

use clap::{ArgAction, Args, Command};
use kelson_shared::base::key_text::printable;
use kelson_shared::base::runtime::Runtime;
use kelson_shared::base::secret;
use kelson_shared::config::srv;
use kelson_shared::config::tls::{KeyPairFiles, TlsSettings};
use kelson_shared::config::urls::Url;
use kelson_shared::rpc::client::Access;
use kelson_shared::tls::wrong_dates_in;

use self::endpoint::NamedEndpoint;
use crate::common::output::{CommandError, say};
use crate::common::prompt::read_password;
use crate::common::syntax::ignored;
use crate::common::values::{Sourced, duration, invalid, nonempty, split, supplied};

/// The heading of these flags in the help.
pub const HEADING: &str = "Connection flags";

const ENDPOINT_DEFAULT: &str = "127.0.0.1:2379";
const KEEPALIVE_TIMEOUT_DEFAULT: &str = "6s";

/// The value of a time limit or an interval that is turned off.
const OFF: &str = "0s";

/// Shortest interval of pings, as in gRPC's Go client. etcd closes a connection that pings more often than
/// every 5 s.
const KEEPALIVE_TIME_MIN: Duration = Duration::from_secs(10);

/// The flags that every command of etcdctl takes. It has no `Debug`, because it can hold a password. It must
/// be the last field of a command, because clap puts all later flags under its heading too.
#[derive(Args)]
#[command(next_help_heading = HEADING)]
pub struct Connection {
    /// Client URLs, separated by commas. A repetition adds to them, in front.
    #[arg(long, env = "ETCDCTL_ENDPOINTS", value_name = "URLS", default_value = ENDPOINT_DEFAULT)]
    endpoints: Vec<Sourced<String>>,
    /// Take the endpoints from this domain's SRV records instead.
    #[arg(long, short, env = "ETCDCTL_DISCOVERY_SRV", value_name = "DOMAIN")]
    discovery_srv: Option<Sourced<String>>,
    /// Suffix of the service name in those records.
    #[arg(long, env = "ETCDCTL_DISCOVERY_SRV_NAME", value_name = "NAME")]
    discovery_srv_name: Option<String>,
    /// Also use records without TLS.
    #[arg(long, default_value = "true", env = "ETCDCTL_INSECURE_DISCOVERY")]
    insecure_discovery: bool,
    /// CA bundle that verifies the members; by default the system's.
    #[arg(long, value_name = "PATH", env = "ETCDCTL_CACERT")]
    cacert: Option<PathBuf>,
    /// Client certificate.
    #[arg(long, value_name = "PATH", env = "ETCDCTL_CERT")]
    cert: Option<PathBuf>,
    /// Key of the client certificate.
    #[arg(long = "key", env = "ETCDCTL_KEY", value_name = "PATH")]
    key_file: Option<PathBuf>,
    /// Use no TLS for an endpoint without a scheme, unless a TLS flag is set.
    #[arg(long, default_value = "true", env = "ETCDCTL_INSECURE_TRANSPORT")]
    insecure_transport: bool,
    /// Accept any certificate from the members.
    #[arg(long, env = "ETCDCTL_INSECURE_SKIP_TLS_VERIFY")]
    insecure_skip_tls_verify: bool,
    /// NAME or NAME:PASSWORD. A missing password is read from standard input.
    #[arg(long, env = "ETCDCTL_USER")]
    user: Option<String>,
    /// Password; --user is then only a name.
    #[arg(long, env = "ETCDCTL_PASSWORD")]
    password: Option<String>,
    /// A token to send if there is no --user.
    #[arg(long, env = "ETCDCTL_AUTH_JWT_TOKEN", value_name = "TOKEN")]
    auth_jwt_token: Option<String>,
    /// Time limit for each call, apart from snapshots and scans.
    #[arg(long, value_name = "DURATION", default_value = "10s", env = "ETCDCTL_COMMAND_TIMEOUT")]
    #[arg(value_parser = duration)]
    command_timeout: Duration,
    /// Time limit for each connection; 0s: it counts towards --command-timeout.
    #[arg(long, env = "ETCDCTL_DIAL_TIMEOUT", value_name = "DURATION", default_value = OFF)]
    dial_timeout: Sourced<String>,
    /// Interval of pings during a call, at least 10s; 0s: none.
    #[arg(long, env = "ETCDCTL_KEEPALIVE_TIME", value_name = "DURATION", default_value = OFF)]
    keepalive_time: Sourced<String>,
    /// Time limit for each ping.
    #[arg(long, env = "ETCDCTL_KEEPALIVE_TIMEOUT", value_name = "DURATION")]
    #[arg(default_value = KEEPALIVE_TIMEOUT_DEFAULT)]
    keepalive_timeout: Sourced<String>,
}

impl Connection {
    /// Checks the flags. It may query DNS, and read a password from standard input.
    pub fn access(&self) -> Result<Access, CommandError> {
        secret::check_path("key", &self.key_file.clone().unwrap_or_default().to_string_lossy())?;
        let mut tls = TlsSettings {
            key_pair: match (self.cert.clone(), self.key_file.clone()) {
                (Some(certificate), Some(key)) => Some(KeyPairFiles { certificate, key }),
                (None, None) => None,
                _ => return Err(CommandError::syntax("--cert and --key must be given together")),
            },
            trusted_ca_file: self.cacert.clone(),
            self_signed: self.insecure_skip_tls_verify,
            ..TlsSettings::default()
        };
        let token = nonempty(&self.auth_jwt_token).map(|token| token.trim().parse()).transpose();
        let dial_timeout = optional_time("--dial-timeout", &self.dial_timeout, OFF)?;
        let ping_interval = optional_time("--keepalive-time", &self.keepalive_time, OFF)?;
        let ping_timeout =
            optional_time("--keepalive-timeout", &self.keepalive_timeout, KEEPALIVE_TIMEOUT_DEFAULT)?;
        let access = Access {
            token: token.map_err(|_| CommandError::syntax("--auth-jwt-token is not printable ASCII"))?,
            timeout: self.command_timeout + dial_timeout.unwrap_or_default(),
            dial_timeout,
            keepalive: ping_interval.map(|time| time.max(KEEPALIVE_TIME_MIN)).zip(ping_timeout),
            endpoints: self.urls(&mut tls)?,
            tls,
            credentials: nonempty(&self.user)
                .map(|user| credentials(user, nonempty(&self.password)))
                .transpose()?,
        };
        if access.endpoints.iter().any(Url::is_tls) {
            warn_of_wrong_dates(&access.tls);
        }
        Ok(access)
    }

    /// Whether [`Self::access`] reads a password from standard input.
    pub(crate) fn reads_password(&self) -> bool {
        nonempty(&self.password).is_none() && nonempty(&self.user).is_some_and(|user| !user.contains(':'))
    }

    /// Whether the user has chosen the interval of pings, or has turned them off.
    pub(crate) fn sets_keepalive(&self) -> bool {
        !self.keepalive_time.is_default()
    }

    /// Returns the endpoints of `access` with their names, in the order of the command line.
    pub(crate) fn named_endpoints(&self, access: &Access) -> Result<Vec<NamedEndpoint>, CommandError> {
        if self.discovery_domain().is_none() {
            return self.listed_endpoints(self.endpoints.iter(), &access.tls);
        }
        let urls = access.endpoints.iter();
        Ok(urls.map(|url| NamedEndpoint { name: url.to_string(), url: url.clone() }).collect())
    }

    /// Returns the endpoints in the order of preference.
    fn urls(&self, tls: &mut TlsSettings) -> Result<Vec<Url>, CommandError> {
        let Some(domain) = self.discovery_domain() else {
            // The last repetition comes first, so that a script can put its caller's choice after its own.
            let endpoints = self.listed_endpoints(self.endpoints.iter().rev(), tls)?;
            return Ok(endpoints.into_iter().map(|endpoint| endpoint.url).collect());
        };
        let suffix = nonempty(&self.discovery_srv_name).map(|name| format!("-{name}")).unwrap_or_default();
        let (mut urls, mut failures) =
            Runtime::new()?.block_on(srv::look_up("etcd-client", &suffix, domain))?;
        if !self.insecure_discovery {
            urls.retain(Url::is_tls);
            // A forged record can name any host, so its certificate must name the domain.
            tls.allowed_hostnames.push(domain.trim_end_matches('.').to_owned());
        }
        if urls.is_empty() {
            failures.insert(0, format!("the SRV records of {domain} name no usable endpoint"));
            return Err(failures.join("; ").into());
        }
        Ok(urls)
    }

    /// Returns the domain whose SRV records name the endpoints, if they come from there.
    fn discovery_domain(&self) -> Option<&str> {
        // A variable that is left over must not lead a command with endpoints to another cluster.
        let is_in_effect =
            self.discovery_srv.as_ref()?.is_given() || self.endpoints.iter().all(Sourced::is_default);
        supplied(&self.discovery_srv).filter(|_| is_in_effect)
    }

    /// Reads the `repetitions` of `--endpoints`.
    fn listed_endpoints<'a>(
        &self,
        repetitions: impl Iterator<Item = &'a Sourced<String>>,
        tls: &TlsSettings,
    ) -> Result<Vec<NamedEndpoint>, CommandError> {
        let lists = repetitions.filter(|list| !list.value.is_empty());
        let mut items: Vec<_> = lists.flat_map(|list| split(&list.value)).collect();
        items.extend(items.is_empty().then(|| ENDPOINT_DEFAULT.to_owned()));
        NamedEndpoint::parse_all(&items, tls.is_set_for_dialing() || !self.insecure_transport)
    }
}

/// Makes each command within `command` that has a [`Connection`] accept etcdctl's other global flags.
pub fn accept_etcdctl_flags(mut command: Command) -> Command {
    if command.get_arguments().any(|flag| flag.get_help_heading() == Some(HEADING)) {
        for flag in [
            ignored("debug").action(ArgAction::SetTrue),
            ignored("hex").action(ArgAction::SetTrue),
            ignored("max-recv-bytes"),
            ignored("max-request-bytes"),
            ignored("write-out").short('w'),
        ] {
            if command.get_arguments().all(|own| own.get_long() != flag.get_long()) {
                command = command.arg(flag);
            }
        }
    }
    command.mut_subcommands(accept_etcdctl_flags)
}

/// Parses the `text` of `flag`, which is a duration. Returns `None` for [`OFF`].
fn optional_time(
    flag: &str,
    text: &Sourced<String>,
    default: &str,
) -> Result<Option<Duration>, CommandError> {
    let time = match duration(&text.value) {
        Err(cause) if text.is_given() => return Err(invalid(flag, &text.value, &cause)),
        // etcdctl ignores a variable such as `ETCDCTL_DIAL_TIMEOUT=5`.
        Err(_) => duration(default)?,
        Ok(time) => time,
    };
    Ok((!time.is_zero()).then_some(time))
}

/// Warns if the client certificate of `tls` has expired, or is not valid yet. The command goes on, because a
/// member may not ask for a certificate, or may have another time.
pub fn warn_of_wrong_dates(tls: &TlsSettings) {
    if let Some(KeyPairFiles { certificate, .. }) = &tls.key_pair
        && let Some(predicate) = wrong_dates_in(certificate)
    {
        let file = printable(&certificate.display().to_string());
        say(&format!("warning: the client certificate {file} {predicate}\n"));
    }
}

/// Returns the name and the password of `--user`. Without `password` or one in `user`, it asks for it.
pub fn credentials(user: &str, password: Option<&str>) -> anyhow::Result<(String, String)> {
    Ok(match (password, user.split_once(':')) {
        (Some(password), _) => (user.to_owned(), password.to_owned()),
        (None, Some((name, password))) => (name.to_owned(), password.to_owned()),
        (None, None) => (user.to_owned(), read_password("Password: ")?),
    })
}
