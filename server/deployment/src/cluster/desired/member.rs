//! [`DesiredMember`]: one member's files and settings, validated by the code with which that member will read
//! them.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::{Path, PathBuf};

use anyhow::{Context, anyhow, bail};
use kelson_shared::base::encryption::KeySource;
use kelson_shared::config::diagnostics::Note;
use kelson_shared::config::flags::suggest;
use kelson_shared::config::urls::Url;
use kelson_shared::config::{Config, flags};

use super::destinations::is_on;
use super::{MemberLocation, certificates};
use crate::cluster::world::Role;
use crate::setup::certificate::Certificate;
use crate::setup::contradictions::{self, Contradiction};
use crate::setup::directory::{Directory, MEMBER_SETTINGS};
use crate::setup::env_file::{self, Variables};
use crate::setup::environment::is_loopback;
use crate::setup::settings::{self, Files, Sources, Unit, delivered_path};
use crate::setup::trust_log::{self, Log};
use crate::setup::{clients, data_keys};

/// The URLs at which this program calls a member.
#[derive(Clone)]
pub(crate) struct ClientUrls {
    /// Serves the status report and the probes.
    pub http: Url,
    pub grpc: Url,
}

/// One member, as the directory describes it. It has no `Debug`, because it holds keys.
#[derive(Clone)]
pub(crate) struct DesiredMember {
    pub name: String,
    /// Where ssh reaches its machine. An IPv6 address has no brackets.
    pub address: String,
    pub role: Role,
    pub peer_urls: Vec<String>,
    /// The addresses on which it listens for peers.
    pub peer_listeners: Vec<SocketAddr>,
    /// The addresses on which it listens for clients and for metrics.
    pub client_listeners: Vec<SocketAddr>,
    /// Where the workstation dials it directly.
    pub urls: ClientUrls,
    /// Where its own machine dials it, as the far end of a tunnel through ssh.
    pub tunnel_targets: ClientUrls,
    /// The hosts for which its server certificate may be valid, beginning with those that it advertises.
    pub server_hosts: Vec<String>,
    pub data_dir: String,
    /// Empty if the WAL is in the data directory.
    pub wal_dir: String,
    /// `None` if the quota is disabled.
    pub quota_bytes: Option<u64>,
    /// Whether the member bootstraps a new cluster if it has no data.
    pub bootstraps: bool,
    /// Whether it has `--self-add-instance`, with which it decides itself whether to return after a removal.
    pub has_instance: bool,
    /// The member's `kelson.env`.
    pub variables: Variables,
    /// The variables and the settings of all of its sources.
    pub flattened: Variables,
    pub files: Files,
    /// The path in `files` of the member's data encryption keys.
    pub key_file: Option<String>,
    /// The absolute paths of its certificates, each with that of its key.
    pub key_pairs: Vec<(String, String)>,
    /// The absolute paths of its CA bundles and revocation lists.
    pub trust_files: Vec<String>,
    /// The absolute paths of all files without which it cannot start.
    pub needed_files: Vec<String>,
    /// Whether it refuses this program without a client certificate.
    pub requires_certificate: bool,
    /// Those of its files in the directory that contradict its log.
    pub contradictions: Vec<Contradiction>,
}

impl DesiredMember {
    pub(super) fn read(directory: &Directory, location: &MemberLocation) -> anyhow::Result<Self> {
        let show = |file: &str| directory.show(&format!("{}/{file}", location.path));
        let mut files = settings::read_files(directory, &location.path)?;
        // `sha256sum` escapes such a name, so the file would look outdated after every delivery.
        if let Some(file) = files
            .keys()
            .find(|file| file.contains(|character: char| character.is_control() || character == '\\'))
        {
            bail!("the name of {} has a backslash or a control character", show(file));
        }
        files.extend(
            directory.read_if_present(clients::FILE)?.map(|record| (clients::FILE.to_owned(), record)),
        );
        let settings_file = || show(MEMBER_SETTINGS);
        let text = directory.read_text(&format!("{}/{MEMBER_SETTINGS}", location.path))?;
        let variables = env_file::parse(&text).with_context(settings_file)?;
        let unit = Unit::read(directory, &location.path)?;
        let sources = Sources { variables: &variables, files: &files, unit: &unit };
        let settings = validate(&sources).with_context(settings_file)?;
        let mut member =
            Self::of(location.address.as_deref(), &settings, &sources).with_context(settings_file)?;
        if let Some(file) = &member.key_file {
            data_keys::check(&files[file]).with_context(|| show(file))?;
        }
        // The files of a removed member reach no machine, so a fault in them must not stop its removal.
        if !location.is_removed {
            let delivered_file = |path: &Path| files.get_key_value(&delivered_path(path)?);
            certificates::check(&settings.security, &delivered_file, &directory.show(&location.path))?;
            member.contradictions = contradictions::of_member(directory, &location.path)?;
        }
        match member.name == location.path || location.is_removed {
            true => Ok(member),
            false => Err(anyhow!(
                "{}: ETCD_NAME must be {}, the name of its directory",
                settings_file(),
                location.path
            )),
        }
    }

    /// Returns the member that this one's machine runs once it has `files`, under the machine's own `unit`.
    pub(crate) fn with_files(&self, files: &Files, unit: &Unit) -> anyhow::Result<Self> {
        let sources = Sources { variables: &settings::variables_in(files), files, unit };
        let (settings, _) = sources.load()?;
        let member = Self::of(Some(&self.address), &settings, &sources)?;
        match member.name == self.name {
            true => Ok(member),
            false => Err(anyhow!("its unit gives it the name {}", member.name)),
        }
    }

    /// Whether kubeadm runs it as a static pod.
    pub(crate) fn is_static_pod(&self) -> bool {
        self.flattened.contains_key(settings::STATIC_POD)
    }

    /// Returns the reason why a member on another host cannot dial this one, if its settings show one.
    pub(crate) fn loopback_peer_cause(&self) -> Option<String> {
        let is_local = |url: &String| Url::parse(url).is_ok_and(|url| is_loopback(&url));
        let listens_locally = self.peer_listeners.iter().all(|address| address.ip().is_loopback());
        match self.peer_listeners.first() {
            _ if self.peer_urls.iter().all(is_local) => {
                Some(format!("its peer URL is {}", self.peer_urls.join(",")))
            }
            Some(address) if listens_locally => Some(format!("it listens for peers only on {address}")),
            _ => None,
        }
    }

    /// Returns the absolute path of the certificate that it shows its peers.
    pub(crate) fn peer_certificate_path(&self) -> Option<&str> {
        self.flattened.get("ETCD_PEER_CERT_FILE").map(String::as_str)
    }

    /// Returns that certificate, if it is among its files.
    pub(crate) fn peer_certificate(&self) -> Option<Certificate> {
        Certificate::first_in(self.file_at(self.peer_certificate_path()?)?)
    }

    /// Returns the log among its files.
    pub(crate) fn log(&self) -> Log {
        Log::parse(self.files.get(trust_log::FILE).map_or(&[], Vec::as_slice))
    }

    /// Returns the paths below `/etc/kelson` of its own certificates and keys.
    pub(crate) fn own_files(&self) -> impl Iterator<Item = String> {
        let paths = self.key_pairs.iter().flat_map(|(certificate, key)| [certificate, key]);
        paths.filter_map(|path| delivered_path(Path::new(path)))
    }

    /// Returns the contents that its machine gets for the absolute `path`, if that is among its files.
    pub(crate) fn file_at(&self, path: &str) -> Option<&[u8]> {
        self.files.get(&delivered_path(Path::new(path))?).map(Vec::as_slice)
    }

    /// `address` is the one for ssh; by default the host of the peer URL.
    fn of(address: Option<&str>, config: &Config, sources: &Sources<'_>) -> anyhow::Result<Self> {
        let peer_url = config.cluster.advertise_peer_urls.first().context("it has no peer URL")?;
        let address = checked_address(address.unwrap_or(peer_url.host()))?;
        let listen = &config.listen;
        let grpc_listener = best_listener(&listen.client).context("it has no client URL with a port")?;
        let http_listener = best_listener(&listen.client_http).unwrap_or(grpc_listener);
        let outer_host = outer_host(peer_url, &config.advertise_client_urls, &address);
        let direct_url = |listener: &Url| match wildcard_of(listener) {
            Some(_) => url_at(listener, &outer_host),
            None => Ok(listener.clone()),
        };
        let tunnel_target = |listener: &Url| match wildcard_of(listener) {
            // The machine may not know the name by which the workstation reaches it.
            Some(IpAddr::V4(_)) if is_loopback(peer_url) => listener.with_host(Ipv4Addr::LOCALHOST.into()),
            Some(IpAddr::V6(_)) if is_loopback(peer_url) => listener.with_host(Ipv6Addr::LOCALHOST.into()),
            _ => direct_url(listener).unwrap_or_else(|_| listener.clone()),
        };
        let urls = ClientUrls { http: direct_url(http_listener)?, grpc: direct_url(grpc_listener)? };
        let tunnel_targets =
            ClientUrls { http: tunnel_target(http_listener), grpc: tunnel_target(grpc_listener) };
        let advertised_urls = config.advertise_client_urls.iter().filter(|url| url.is_tls());
        let mut server_hosts = Vec::new();
        for url in advertised_urls.chain([&urls.http, &urls.grpc, peer_url]) {
            let host = url.host_without_zone().to_owned();
            if url.is_tcp() && wildcard_of(url).is_none() && !server_hosts.contains(&host) {
                server_hosts.push(host);
            }
        }
        let client_urls = [&listen.client[..], &listen.client_http, &listen.metrics].concat();
        let sockets = |urls: &[Url]| {
            urls.iter().filter(|url| url.is_tcp()).filter_map(|url| url.bind_address().ok()).collect()
        };
        let flattened = sources.flattened();
        let key_path = match &config.storage.keys {
            KeySource::File(path) => Some(path.clone()),
            KeySource::None | KeySource::Command(_) => None,
        };

        // A member does not load the certificates of a side without TLS.
        let sides = [(&config.security.client, &client_urls), (&config.security.peer, &listen.peer)];
        let tls_sides = sides.iter().filter(|(_, urls)| urls.iter().any(Url::is_tls)).map(|(side, _)| *side);
        let text = |path: &PathBuf| path.display().to_string();
        let pairs = tls_sides.clone().flat_map(|side| side.key_pair.iter().chain(&side.client_key_pair));
        let key_pairs: Vec<_> = pairs.map(|pair| (text(&pair.certificate), text(&pair.key))).collect();
        let bundles = tls_sides.flat_map(|side| side.trusted_ca_file.iter().chain(&side.revoked_file));
        let trust_files: Vec<_> = bundles.map(text).collect();
        let mut needed_files: Vec<_> =
            key_pairs.iter().flat_map(|(certificate, key)| [certificate.clone(), key.clone()]).collect();
        needed_files.extend(trust_files.iter().cloned());
        needed_files.extend(key_path.iter().map(text).chain(sources.config_path()));
        // The working directory of the service, to which other paths are relative, is not known.
        needed_files.retain(|path| path.starts_with('/'));
        needed_files.sort();
        needed_files.dedup();

        Ok(Self {
            name: config.name.clone(),
            address,
            role: if config.has_replica_flag {
                Role::Replica
            } else if is_on(&flattened, "ETCD_WITNESS") {
                Role::Witness
            } else {
                Role::Voter
            },
            peer_urls: config.cluster.advertise_peer_urls.iter().map(Url::to_string).collect(),
            peer_listeners: sockets(&listen.peer),
            client_listeners: sockets(&client_urls),
            requires_certificate: urls.grpc.is_tls() && config.security.client.trusted_ca_file.is_some(),
            urls,
            tunnel_targets,
            server_hosts,
            data_dir: absolute(&config.data_dir)?,
            wal_dir: config.wal_dir.as_deref().map(absolute).transpose()?.unwrap_or_default(),
            quota_bytes: config.cluster.quota_backend_bytes,
            bootstraps: !config.cluster.joins_existing,
            has_instance: config.self_add.as_ref().is_some_and(|self_add| !self_add.instance.is_empty()),
            variables: sources.variables.clone(),
            flattened,
            files: sources.files.clone(),
            key_file: key_path
                .and_then(|path| delivered_path(&path))
                .filter(|file| sources.files.contains_key(file)),
            key_pairs,
            trust_files,
            needed_files,
            contradictions: Vec::new(),
        })
    }
}

/// Returns `address` as ssh takes it.
pub(crate) fn checked_address(address: &str) -> anyhow::Result<String> {
    let address = address.replace(['[', ']'], "");
    // ssh could take a leading dash for an option, and could pass special characters to the shell of a
    // `ProxyCommand`.
    let is_safe_for_ssh = !address.starts_with('-')
        && address.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.:".contains(&byte));
    match is_safe_for_ssh && !address.is_empty() {
        true => Ok(address),
        false => Err(anyhow!("{address:?} is not a valid SSH address")),
    }
}

/// Loads the settings as the member will, and refuses the likely mistakes that it would accept.
fn validate(sources: &Sources<'_>) -> anyhow::Result<Config> {
    let (settings, notes) = sources.load()?;
    // A member only warns of a mistyped variable, so all members would restart without the intended change.
    if let Some(Note::VariableUnknown { name }) =
        notes.iter().find(|note| matches!(note, Note::VariableUnknown { .. }))
    {
        bail!(unknown_variable(name));
    }
    // With this setting, each member that restarts would split off as a cluster of its own.
    match settings.membership.force_new_cluster {
        true => Err(anyhow!("remove ETCD_FORCE_NEW_CLUSTER; 'kelson cluster recover' sets it for one start")),
        false => Ok(settings),
    }
}

fn unknown_variable(name: &str) -> String {
    let known: Vec<_> = flags::all().map(|flag| flag.name).collect();
    match suggest::closest(&settings::flag_of(name).unwrap_or_default(), &known) {
        Some(flag) => format!("{name} is not a setting; did you mean {}?", settings::variable_of(flag)),
        None => format!("{name} is not a setting; see 'kelson help flags'"),
    }
}

/// Returns the one of the `listeners` that another machine can most likely reach.
fn best_listener(listeners: &[Url]) -> Option<&Url> {
    let tcp_listeners = listeners.iter().filter(|url| url.is_tcp());
    // `false` sorts first, so this prefers an address other than loopback, and then TLS.
    tcp_listeners.min_by_key(|url| (is_loopback(url), !url.is_tls()))
}

/// Returns the address of `url` if that stands for all addresses of a machine.
fn wildcard_of(url: &Url) -> Option<IpAddr> {
    let ip = url.bind_address().ok()?.ip();
    ip.is_unspecified().then_some(ip)
}

/// Returns the host at which the workstation reaches a member that listens on all addresses.
///
/// That is normally the host of its peer URL. A single member may have etcd's default peer URL, `localhost`,
/// which would lead the workstation to itself. `ssh_address` then counts, unless it may be a mere alias in
/// the configuration of ssh.
fn outer_host(peer_url: &Url, advertised_urls: &[Url], ssh_address: &str) -> String {
    let is_outer = |url: &&Url| url.is_tcp() && !is_loopback(url) && wildcard_of(url).is_none();
    let advertised_url = advertised_urls.iter().find(is_outer);
    let url =
        Some(peer_url).filter(is_outer).or(advertised_url.filter(|_| ssh_address.parse::<IpAddr>().is_err()));
    url.map_or(ssh_address, Url::host).to_owned()
}

/// Returns the URL with the scheme and the port of `listener`, and with `host`.
fn url_at(listener: &Url, host: &str) -> anyhow::Result<Url> {
    let (scheme, port) = (listener.scheme().name(), listener.port());
    let text = match host.contains(':') {
        true => format!("{scheme}://[{host}]:{port}"),
        false => format!("{scheme}://{host}:{port}"),
    };
    Url::parse(&text).map_err(anyhow::Error::msg)
}

/// Returns the path of a directory, which must fit a line of a systemd unit without quoting.
fn absolute(path: &Path) -> anyhow::Result<String> {
    let is_plain =
        |text: &&str| text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"/-_.+@".contains(&byte));
    match path.to_str().filter(is_plain).map(|text| text.trim_end_matches('/')) {
        Some(text) if text.starts_with('/') => Ok(text.to_owned()),
        _ => Err(anyhow!(
            "{} must be an absolute path of letters, digits and the characters / - _ . + @",
            path.display()
        )),
    }
}
