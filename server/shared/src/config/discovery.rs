//! [`Discovery`]: the flags with which a member without data finds its peers, in place of
//! `--initial-cluster`.

use std::fmt;
use std::path::PathBuf;
use std::time::Duration;

use super::Config;
use super::diagnostics::Note;
use super::flags::merge::Values;
use super::tls::{KeyPairFiles, TlsSettings};
use super::urls::Url;

/// The flags that count only with `--discovery-endpoints`.
const SERVICE_FLAGS: [&str; 9] = [
    "discovery-dial-timeout",
    "discovery-request-timeout",
    "discovery-insecure-transport",
    "discovery-insecure-skip-tls-verify",
    "discovery-cert",
    "discovery-key",
    "discovery-cacert",
    "discovery-user",
    "discovery-password",
];

/// Where the founding members are listed.
#[derive(Clone, Debug, PartialEq)]
pub enum Discovery {
    /// In the SRV records of `domain`. `suffix` is empty, or `-` and `--discovery-srv-name`.
    Srv { domain: String, suffix: String },
    /// In another cluster, where each of them registers.
    Service(Box<Service>),
}

/// How to reach the cluster that serves v3 discovery.
#[derive(Clone, PartialEq)]
pub struct Service {
    pub endpoints: Vec<Url>,
    /// `--discovery-token`. Unlike `--initial-cluster-token`, which it replaces, it is never logged.
    pub token: String,
    pub tls: TlsSettings,
    /// A user's name and password.
    pub credentials: Option<(String, String)>,
    /// The limit for one call, including its connection.
    pub timeout: Duration,
}

impl fmt::Debug for Service {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut service = formatter.debug_struct("Service");
        service.field("endpoints", &self.endpoints).finish_non_exhaustive()
    }
}

impl Discovery {
    /// Reads the flags, and sets what they imply in `config`. Error texts are etcd's.
    pub(super) fn of(
        values: &Values,
        config: &mut Config,
        notes: &mut Vec<Note>,
    ) -> Result<Option<Self>, String> {
        let [initial, domain, endpoints, token] =
            ["initial-cluster", "discovery-srv", "discovery-endpoints", "discovery-token"]
                .map(|name| values.text(name));
        if [&initial, &domain, &endpoints].iter().filter(|text| !text.is_empty()).count() > 1 {
            return Err("multiple discovery or bootstrap flags are set. Choose one of \"initial-cluster\", \
                        \"discovery-endpoints\" or \"discovery-srv\""
                .to_owned());
        }
        if token.is_empty() != endpoints.is_empty() {
            return Err("both --discovery-token and --discovery-endpoints must be set".to_owned());
        }
        if domain.is_empty() {
            notes.extend(values.unused(&["discovery-srv-name"], "--discovery-srv is not set"));
        }
        if !endpoints.is_empty() {
            return Ok(Some(Self::Service(Box::new(Service::of(values, &endpoints)?))));
        }
        notes.extend(values.unused(&SERVICE_FLAGS, "--discovery-endpoints is not set"));
        if domain.is_empty() {
            return Ok(None);
        }
        // Public CAs vouch for any host that a forged record could name, so etcd requires the domain itself.
        let peer = &mut config.security.peer;
        let is_restricted = !peer.allowed_cns.is_empty() || !peer.allowed_hostnames.is_empty();
        if peer.trusted_ca_file.is_none() && !peer.self_signed && !is_restricted {
            peer.allowed_hostnames.push(domain.trim_end_matches('.').to_owned());
        }
        let name = values.text("discovery-srv-name");
        let suffix = if name.is_empty() { name } else { format!("-{name}") };
        Ok(Some(Self::Srv { domain, suffix }))
    }
}

impl Service {
    fn of(values: &Values, endpoints: &str) -> Result<Self, String> {
        let path = |name| Some(values.text(name)).filter(|path| !path.is_empty()).map(PathBuf::from);
        let tls = TlsSettings {
            key_pair: match (path("discovery-cert"), path("discovery-key")) {
                (Some(certificate), Some(key)) => Some(KeyPairFiles { certificate, key }),
                (None, None) => None,
                _ => return Err("--discovery-cert and --discovery-key must be given together".to_owned()),
            },
            trusted_ca_file: path("discovery-cacert"),
            self_signed: values.bool("discovery-insecure-skip-tls-verify"),
            ..TlsSettings::default()
        };
        let is_secure = tls.is_set_for_dialing() || !values.bool("discovery-insecure-transport");
        let url = |endpoint: &str| match endpoint.trim() {
            "" => Err("--discovery-endpoints must not contain empty endpoints".to_owned()),
            endpoint => Url::of_endpoint(endpoint, is_secure)
                .map_err(|cause| format!("invalid value for --discovery-endpoints: {cause}")),
        };
        let (user, password) = (values.text("discovery-user"), values.text("discovery-password"));
        let (user, password) = match user.split_once(':') {
            Some(both) if password.is_empty() => both,
            _ => (user.as_str(), password.as_str()),
        };
        let [dial, request] = ["discovery-dial-timeout", "discovery-request-timeout"]
            .map(|name| values.duration(name).length());
        if request.is_zero() {
            return Err("--discovery-request-timeout must be positive".to_owned());
        }
        Ok(Self {
            endpoints: endpoints.split(',').map(url).collect::<Result<_, _>>()?,
            token: values.text("discovery-token"),
            tls,
            credentials: (!user.is_empty()).then(|| (user.to_owned(), password.to_owned())),
            timeout: dial + request,
        })
    }
}
