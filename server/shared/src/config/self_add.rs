//! [`SelfAdd`]: the flags with which members add themselves to a cluster.

use std::time::Duration;

use super::Config;
use super::flags::merge::Values;
use super::urls::Url;

/// Longest `--self-add-instance`, in bytes.
const INSTANCE_BYTES_MAX: usize = 256;

/// Most `--self-add-seeds`, which are all asked at once. A cluster has no more members.
const SEEDS_MAX: usize = 64;

/// The settings of a member with `--self-add`.
#[derive(Clone, Debug, PartialEq)]
pub struct SelfAdd {
    /// `--self-add-instance`; may be empty.
    pub instance: String,
    /// `--self-add-rejoin-delay`; `None` if a removed instance stays out.
    pub rejoin_delay: Option<Duration>,
    /// `--self-add-seeds`, without this member's own URLs.
    pub seeds: Vec<Url>,
}

impl SelfAdd {
    /// Reads the flags; `None` without `--self-add`.
    pub(super) fn of(values: &Values, config: &Config) -> Result<Option<Self>, String> {
        let (instance, peer) = (values.text("self-add-instance"), &config.security.peer);
        let is_on = values.bool("self-add");
        let checks_peers =
            peer.trusted_ca_file.is_some() && !peer.self_signed && config.listen.peer.iter().all(Url::is_tls);
        let mut seeds = match &values.text("self-add-seeds")[..] {
            "" => Vec::new(),
            _ if !is_on => return Err("--self-add-seeds needs --self-add".to_owned()),
            text => Url::parse_list(text).map_err(|cause| format!("invalid --self-add-seeds: {cause}"))?,
        };
        seeds.retain(|url| !config.cluster.advertise_peer_urls.contains(url));
        let rejoin_delay =
            Some(values.duration("self-add-rejoin-delay").length()).filter(|delay| !delay.is_zero());
        let refusal = if rejoin_delay.is_some() && instance.is_empty() {
            "--self-add-rejoin-delay needs --self-add-instance"
        } else if !is_on && instance.is_empty() {
            return Ok(None);
        } else if !is_on {
            "--self-add-instance needs --self-add"
        } else if !config.membership.self_heal {
            "--self-add needs --self-heal"
        } else if !checks_peers {
            "--self-add needs --peer-trusted-ca-file and TLS on all --listen-peer-urls, without --peer-auto-tls: \
             anyone who can connect could otherwise become a member"
        } else if instance.len() > INSTANCE_BYTES_MAX {
            "--self-add-instance has at most 256 bytes"
        } else if !instance.is_empty() && config.wal_dir.is_some() {
            "--self-add-instance cannot be combined with --wal-dir"
        } else if seeds.len() > SEEDS_MAX || !seeds.iter().all(Url::is_tls) {
            "--self-add-seeds takes at most 64 URLs, all with TLS"
        } else {
            return Ok(Some(Self { instance, rejoin_delay, seeds }));
        };
        Err(refusal.to_owned())
    }
}
