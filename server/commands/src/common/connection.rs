//! etcdctl's flags for reaching a cluster, and the advice for a connection that fails because of them.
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

use std::error::Error;
use std::io;
use std::time::Duration;

use anyhow::anyhow;
use kelson_shared::base::key_text::printable;
use kelson_shared::base::runtime::Runtime;
use kelson_shared::base::secret;
use kelson_shared::config::flags::go_value::parse_duration;
use kelson_shared::config::srv;
use kelson_shared::config::tls::{KeyPairFiles, TlsSettings};
use kelson_shared::config::urls::Url;
use kelson_shared::rpc::client::{Access, Dialer};
use kelson_shared::tls::wrong_dates_in;

use crate::common::arguments::{Arguments, invalid};
use crate::common::flag::{ETCDCTL, Flag, WRITE_OUT};
use crate::common::output::{CommandError, say};
use crate::common::prompt::read_password;

/// Shortest interval of pings, as in gRPC's Go client. etcd closes a connection that pings more often than
/// every 5 s.
const KEEPALIVE_TIME_MIN: Duration = Duration::from_secs(10);

/// Time limit of the handshake that finds out whether an endpoint speaks TLS.
const TLS_PROBE_TIMEOUT: Duration = Duration::from_secs(2);

/// The flags that every command of etcdctl takes.
#[rustfmt::skip]
pub const FLAGS: &[Flag] = &Flag::with_variables(ETCDCTL, [
    Flag::value("endpoints", "127.0.0.1:2379", "Client URLs, separated by commas. A repetition adds to them, in front."),
    Flag::value("discovery-srv", "", "Take the endpoints from this domain's SRV records instead.").letter("d"),
    Flag::value("discovery-srv-name", "", "Suffix of the service name in those records."),
    Flag::switch("insecure-discovery", "true", "Also use records without TLS."),
    Flag::value("cacert", "", "CA bundle that verifies the members; by default the system's."),
    Flag::value("cert", "", "Client certificate."),
    Flag::value("key", "", "Key of the client certificate."),
    Flag::switch("insecure-transport", "true", "Use no TLS for an endpoint without a scheme, unless a TLS flag is set."),
    Flag::switch("insecure-skip-tls-verify", "false", "Accept any certificate from the members."),
    Flag::value("user", "", "NAME or NAME:PASSWORD. A missing password is read from standard input."),
    Flag::value("password", "", "Password; --user is then only a name."),
    Flag::value("auth-jwt-token", "", "A token to send if there is no --user."),
    Flag::value("command-timeout", "10s", "Time limit for each call, apart from snapshots and scans."),
    Flag::value("dial-timeout", "0s", "Time limit for each connection; 0s: it counts towards --command-timeout."),
    Flag::value("keepalive-time", "0s", "Interval of pings during a call, at least 10s; 0s: none."),
    Flag::value("keepalive-timeout", "6s", "Time limit for each ping."),
    Flag::switch("debug", "false", ""),
    Flag::switch("hex", "false", ""),
    Flag::ignored_value("max-recv-bytes"),
    Flag::ignored_value("max-request-bytes"),
    WRITE_OUT.ignored(),
]);

/// Reads [`FLAGS`]. It may query DNS, and read a password from standard input.
pub fn access(arguments: &Arguments) -> Result<Access, CommandError> {
    let text = |name| arguments.text(name).filter(|text| !text.is_empty());
    let duration = |name| {
        let time = match arguments.duration(name) {
            // etcdctl ignores a variable such as `ETCDCTL_DIAL_TIMEOUT=5`.
            Err(_) if !arguments.is_given(name) => parse_duration(arguments.flag(name).default)?.length(),
            time => time?,
        };
        Ok::<_, CommandError>((!time.is_zero()).then_some(time))
    };
    secret::check_path("key", text("key").unwrap_or_default())?;
    let mut tls = TlsSettings {
        key_pair: match (arguments.path("cert"), arguments.path("key")) {
            (Some(certificate), Some(key)) => Some(KeyPairFiles { certificate, key }),
            (None, None) => None,
            _ => return Err(CommandError::syntax("--cert and --key must be given together")),
        },
        trusted_ca_file: arguments.path("cacert"),
        self_signed: arguments.is_set("insecure-skip-tls-verify")?,
        ..TlsSettings::default()
    };
    let token = text("auth-jwt-token").map(|token| token.trim().parse()).transpose();
    let dial_timeout = duration("dial-timeout")?;
    let keepalive = duration("keepalive-time")?.map(|time| time.max(KEEPALIVE_TIME_MIN));
    let access = Access {
        token: token.map_err(|_| CommandError::syntax("--auth-jwt-token is not printable ASCII"))?,
        timeout: arguments.duration("command-timeout")? + dial_timeout.unwrap_or_default(),
        dial_timeout,
        keepalive: keepalive.zip(duration("keepalive-timeout")?),
        endpoints: endpoints(arguments, &mut tls)?,
        tls,
        credentials: text("user").map(|user| credentials(user, text("password"))).transpose()?,
    };
    if access.endpoints.iter().any(Url::is_tls) {
        warn_of_wrong_dates(&access.tls);
    }
    Ok(access)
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

fn endpoints(arguments: &Arguments, tls: &mut TlsSettings) -> Result<Vec<Url>, CommandError> {
    let Some(domain) = discovery_domain(arguments) else {
        // The last repetition comes first, so that a script can put its caller's choice after its own.
        let items = arguments.lists("endpoints").into_iter().rev().flatten();
        let endpoints = listed_endpoints(items, arguments, tls)?;
        return Ok(endpoints.into_iter().map(|endpoint| endpoint.url).collect());
    };
    let suffix = match arguments.text("discovery-srv-name") {
        None | Some("") => String::new(),
        Some(name) => format!("-{name}"),
    };
    let (mut urls, mut failures) = Runtime::new()?.block_on(srv::look_up("etcd-client", &suffix, domain))?;
    if !arguments.is_set("insecure-discovery")? {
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
fn discovery_domain(arguments: &Arguments) -> Option<&str> {
    let has_endpoints = arguments.is_given("endpoints") || arguments.supplied("endpoints").is_some();
    // A variable that is left over must not lead a command with endpoints to another cluster.
    let is_overridden = has_endpoints && !arguments.is_given("discovery-srv");
    arguments.supplied("discovery-srv").filter(|_| !is_overridden)
}

/// An endpoint, with the text by which etcdctl's output refers to it.
pub(crate) struct NamedEndpoint {
    /// The endpoint as the user or the member list has written it.
    pub name: String,
    pub url: Url,
}

impl NamedEndpoint {
    /// Reads `text` as etcdctl does, which ignores a URL's user and path, and takes `:2379` for a port of
    /// this machine.
    pub(crate) fn parse(text: &str, is_secure: bool) -> anyhow::Result<Self> {
        let name = without_user(text.trim());
        let address = match name.split_once("://") {
            _ if is_unix(&name) => name.clone(),
            Some((scheme, rest)) => format!("{scheme}://{}", host_and_port(rest)),
            None => host_and_port(&name),
        };
        let url = Url::of_endpoint(&address, is_secure).map_err(anyhow::Error::msg)?;
        Ok(Self { name, url })
    }
}

fn is_unix(endpoint: &str) -> bool {
    let scheme = endpoint.split(':').next().unwrap_or_default();
    ["unix", "unixs"].contains(&scheme.to_ascii_lowercase().as_str())
}

/// Returns `endpoint` without `USER:PASSWORD@`, which no message may show.
fn without_user(endpoint: &str) -> String {
    let start = endpoint.find("://").map_or(0, |index| index + "://".len());
    match endpoint[start..].rsplit_once('@') {
        Some((_, rest)) if !is_unix(endpoint) => [&endpoint[..start], rest].concat(),
        _ => endpoint.to_owned(),
    }
}

fn host_and_port(after_scheme: &str) -> String {
    match after_scheme.split(['/', '?', '#']).next().unwrap_or_default() {
        port if port.starts_with(':') && !port[1..].contains(':') => format!("127.0.0.1{port}"),
        address => address.to_owned(),
    }
}

/// Returns the endpoints of `access` with their names, in the order of the command line.
pub(crate) fn named_endpoints(
    arguments: &Arguments,
    access: &Access,
) -> Result<Vec<NamedEndpoint>, CommandError> {
    if discovery_domain(arguments).is_none() {
        return listed_endpoints(arguments.lists("endpoints").into_iter().flatten(), arguments, &access.tls);
    }
    let named = |url: &Url| NamedEndpoint { name: url.to_string(), url: url.clone() };
    Ok(access.endpoints.iter().map(named).collect())
}

/// Reads the `items` of `--endpoints`, and skips the empty ones, such as the one after a final comma.
fn listed_endpoints(
    items: impl Iterator<Item = String>,
    arguments: &Arguments,
    tls: &TlsSettings,
) -> Result<Vec<NamedEndpoint>, CommandError> {
    let is_secure = tls.is_set_for_dialing() || !arguments.is_set("insecure-transport")?;
    let parse = |item: String| {
        NamedEndpoint::parse(&item, is_secure)
            .map_err(|cause| anyhow!("{cause:#}; expected an endpoint such as https://10.0.0.1:2379"))
            .map_err(|cause| invalid("endpoints", &without_user(&item), &cause))
    };
    let endpoints = items.filter(|item| !item.trim().is_empty()).map(parse);
    match endpoints.collect::<Result<Vec<_>, _>>()? {
        none if none.is_empty() => Err(CommandError::syntax("--endpoints names no endpoint")),
        endpoints => Ok(endpoints),
    }
}

/// Whether [`access`] reads a password from standard input.
pub(crate) fn reads_password(arguments: &Arguments) -> bool {
    arguments.supplied("password").is_none()
        && arguments.supplied("user").is_some_and(|user| !user.contains(':'))
}

fn causes<'a>(error: &'a (dyn Error + 'static)) -> impl Iterator<Item = &'a (dyn Error + 'static)> {
    std::iter::successors(Some(error), |error| (*error).source())
}

/// Whether a call has failed with `error` because nothing listens at its endpoint.
pub(crate) fn is_refused(error: &(dyn Error + 'static)) -> bool {
    let mut kinds = causes(error).filter_map(|cause| Some(cause.downcast_ref::<io::Error>()?.kind()));
    kinds.any(|kind| [io::ErrorKind::ConnectionRefused, io::ErrorKind::NotFound].contains(&kind))
}

/// Whether `error` says that an established connection has failed.
fn is_broken(error: &(dyn Error + Send + Sync + 'static)) -> bool {
    causes(error).any(|cause| cause.is::<hyper::Error>() || cause.is::<h2::Error>())
}

/// Returns the advice to append to the message of `error`, if a missing or refused client certificate may be
/// its cause. Otherwise the text is empty.
///
/// In TLS 1.3, the member's refusal follows the handshake, and the end of the connection can hide it.
pub(crate) fn certificate_advice(
    access: &Access,
    url: &Url,
    error: &(dyn Error + Send + Sync + 'static),
) -> String {
    match &access.tls.key_pair {
        _ if !url.is_tls() || !is_broken(error) => String::new(),
        None => " (if the member requires a client certificate, give --cert and --key)".to_owned(),
        Some(KeyPairFiles { certificate, .. }) => format!(
            " (the member may have refused the certificate {}, for example as revoked or from another CA; its log says why)",
            printable(&certificate.display().to_string())
        ),
    }
}

/// Whether a call to `url` has failed with `error` because one side has refused the other in TLS. A
/// connection that breaks right after the handshake counts too, for the reason in [`certificate_advice`].
pub(crate) fn is_tls_failure(url: &Url, error: &(dyn Error + Send + Sync + 'static)) -> bool {
    let mut kinds = causes(error).filter_map(|cause| Some(cause.downcast_ref::<io::Error>()?.kind()));
    url.is_tls() && (is_broken(error) || kinds.any(|kind| kind == io::ErrorKind::InvalidData))
}

/// The remedy for an [`untrusted_issuer`], in the commands that have that flag.
pub(crate) const CA_REMEDY: &str = "give --cacert the CA that has signed the member's certificate";

/// Returns the cause of `error` if no trusted CA has signed the member's certificate.
pub(crate) fn untrusted_issuer(error: &(dyn Error + 'static)) -> Option<String> {
    // The words are those of rustls. The signature is bad if a trusted CA has the same name as the right one.
    let is_untrusted = |text: &String| text.contains("UnknownIssuer") || text.contains("BadSignature");
    causes(error).map(ToString::to_string).filter(is_untrusted).last()
}

/// Returns the [`untrusted_issuer`] of `error` with its remedy.
pub(crate) fn ca_mistake(error: &(dyn Error + 'static)) -> Option<String> {
    untrusted_issuer(error).map(|cause| format!("{cause} ({CA_REMEDY})"))
}

/// Returns the real cause of `error` if that is the CA, or the scheme of `url`. The libraries report only
/// that they could not parse the other protocol, so this tries a handshake with an endpoint that has broken
/// off a connection without TLS. It sends no request.
pub(crate) async fn setup_mistake(url: &Url, error: &(dyn Error + Send + Sync + 'static)) -> Option<String> {
    let with_scheme = |tcp, unix| format!("{}://{}", if url.is_tcp() { tcp } else { unix }, url.authority());
    if let Some(mistake) = ca_mistake(error) {
        return Some(mistake);
    }
    if url.is_tls() {
        let is_plain = causes(error).any(|cause| cause.to_string().contains("InvalidContentType"));
        return is_plain.then(|| {
            format!("the endpoint does not speak TLS; write it as {}", with_scheme("http", "unix"))
        });
    }
    if !is_broken(error) {
        return None;
    }
    let secure = Url::parse(&with_scheme("https", "unixs")).ok()?;
    let mut access = Access::default();
    (access.tls.self_signed, access.dial_timeout) = (true, Some(TLS_PROBE_TIMEOUT));
    let handshake = Dialer::for_grpc(&access).ok()?.dial(secure.clone()).await;
    handshake.is_ok().then(|| {
        format!("the endpoint requires TLS; write it as {secure}, and give --cacert, --cert and --key as it needs them")
    })
}

/// Returns the name and the password of `--user`. Without `password` or one in `user`, it asks for it.
pub fn credentials(user: &str, password: Option<&str>) -> anyhow::Result<(String, String)> {
    Ok(match (password, user.split_once(':')) {
        (Some(password), _) => (user.to_owned(), password.to_owned()),
        (None, Some((name, password))) => (name.to_owned(), password.to_owned()),
        (None, None) => (user.to_owned(), read_password("Password: ")?),
    })
}
