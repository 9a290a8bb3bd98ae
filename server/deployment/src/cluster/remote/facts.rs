//! [`Facts`]: what `print_facts` in `machine.sh` finds on a machine.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use kelson_shared::config::flags::go_value;
use time::OffsetDateTime;

use crate::cluster::world::{Data, Identity};
use crate::host_migration::protocol::PodFacts;
use crate::setup::env_file::{self, Variables};
use crate::setup::settings::{DEFAULT_DATA_DIR, Files, Sources, Unit};
use crate::setup::trust_log::Log;
use crate::setup::{certificate, revocation, static_pod};

/// The length at which `print_needed_file` cuts off the certificates of one file. One certificate with
/// ML-DSA has up to 11 KiB.
pub(crate) const CERTIFICATE_BYTES_MAX: usize = 65536;

/// What is wrong with a unit for which [`Facts::ignores_settings`] holds, and the remedy.
pub(crate) const IGNORED_SETTINGS: &str =
    "does not read /etc/kelson/kelson.env. Add that file as an EnvironmentFile= with 'systemctl edit kelson'";

/// The state of a machine's files and of its service. It has no `Debug`, because it holds keys.
#[derive(Clone, Default)]
pub(crate) struct Facts {
    /// The time on the machine's clock.
    pub time: Option<OffsetDateTime>,
    /// Whether the member has a process.
    pub is_running: bool,
    pub is_enabled: bool,
    /// The pid and the start time of the member's process, which together identify it.
    pub process: Option<String>,
    /// The environment with which the process has started.
    pub environment: Option<Variables>,
    /// Whether systemd has yet to carry out a start or a stop of the service.
    pub has_job: bool,
    /// Changes whenever the machine boots; empty if the kernel does not report it.
    pub boot_id: String,
    /// What the unit adds to `kelson.env`.
    pub unit: Unit,
    /// Whether there is a unit that does not read `kelson.env`.
    pub ignores_settings: bool,
    /// Whether the drop-in is missing that keeps a removed member stopped.
    pub lacks_drop_in: bool,
    /// Whether needrestart is installed, and would restart the member after a package upgrade.
    pub lacks_needrestart_exemption: bool,
    /// Whether `leave` or an unfinished `adopt` has blocked the service, so that etcd can run.
    pub is_etcds: bool,
    /// Whether `adopt` has found kubeadm's static pod on a machine that was examined for a member under
    /// systemd.
    pub was_static_pod: bool,
    /// Whether such a machine has no unit, and has a static pod with Kelson's image.
    pub has_kelsons_pod: bool,
    /// The state of a machine that was examined for a static pod.
    pub pod: Option<PodFacts>,
    /// Whether the process runs another binary than the installed one.
    pub runs_other_binary: bool,
    /// Whether a file that the process has read at its start has changed since.
    pub is_stale: bool,
    /// The path of the binary, also if it does not exist yet.
    pub binary: String,
    /// Changes whenever the binary does. `None` if there is none.
    pub binary_stamp: Option<String>,
    /// Changes whenever the uploaded binary does. `None` if no upload waits to be installed.
    pub upload_stamp: Option<String>,
    pub has_user: bool,
    pub has_unit: bool,
    /// Whether the machine keeps the settings from before a change.
    pub has_former: bool,
    /// The machine's `kelson.env`.
    pub settings: Option<Variables>,
    /// The contents of that file.
    pub settings_file: Vec<u8>,
    /// The settings of all of the machine's sources, as variables.
    pub flattened: Variables,
    /// The machine's file of data keys; empty if it has none.
    pub keys: Vec<u8>,
    /// The changes that the machine has had.
    pub trust_log: Log,
    /// The machine's record of the clients' serial numbers; empty if it has none.
    pub issued: Vec<u8>,
    /// The machine's revocation list for peers; empty if it has none.
    pub peer_list: Vec<u8>,
    /// The machine's record of deployments; empty if it has none.
    pub deployments: String,
    /// Those of the member's needed files that exist, by their absolute paths, each with its certificates as
    /// PEM.
    pub needed_files: BTreeMap<String, Vec<u8>>,
    /// When each revocation list among those files was issued. A damaged list has no entry.
    pub lists_issued_at: BTreeMap<String, OffsetDateTime>,
    /// The TCP listeners of other programs, while the service is inactive.
    pub listeners: Vec<Listener>,
    /// The SHA-256 of those of the member's files that it has, by their paths.
    pub digests: BTreeMap<String, String>,
    /// The data in the directories that the cluster's directory names.
    pub data: Data,
    /// Whether the data records that its member has learned of its removal.
    pub was_removed: bool,
    /// Whether [`Self::data`] is empty, and [`Self::installed_data_dir`] has a database.
    pub has_data_elsewhere: bool,
    /// The disk usage of the data, as a text that changes while a member receives a snapshot.
    pub usage: String,
    pub free_bytes: Option<u64>,
    /// An address that the member is to listen on, and that the machine lacks.
    pub missing_address: Option<String>,
}

/// A listening socket.
#[derive(Clone, Copy)]
pub(crate) struct Listener {
    /// `None` for all addresses of both families.
    ip: Option<IpAddr>,
    port: u16,
}

impl Listener {
    /// Parses the local address that `ss` prints, such as `127.0.0.1%lo:53`, `[::]:22` or `*:80`.
    pub(crate) fn parse(text: &str) -> Option<Self> {
        let (host, port) = text.rsplit_once(':')?;
        let ip = match host.split('%').next()?.trim_matches(['[', ']']) {
            "*" => None,
            address => Some(address.parse::<IpAddr>().ok()?.to_canonical()),
        };
        Some(Self { ip, port: port.parse().ok()? })
    }

    /// Whether no other socket can listen at `address`.
    pub(crate) fn takes(self, address: SocketAddr) -> bool {
        let overlaps = |ip: IpAddr| {
            let is_wildcard = ip.is_unspecified() || address.ip().is_unspecified();
            ip == address.ip() || (is_wildcard && ip.is_ipv4() == address.is_ipv4())
        };
        self.port == address.port() && self.ip.is_none_or(overlaps)
    }
}

impl Facts {
    /// Returns the time with which the machine compares the dates of certificates.
    pub(crate) fn now(&self) -> OffsetDateTime {
        self.time.unwrap_or_else(certificate::now)
    }

    /// Returns the value of the variable `name` in the machine's `kelson.env`.
    pub(crate) fn variable(&self, name: &str) -> Option<&String> {
        self.settings.as_ref()?.get(name)
    }

    /// Returns the value that the machine's sources give the variable `name`.
    pub(crate) fn setting(&self, name: &str) -> Option<&str> {
        self.flattened.get(name).or(self.variable(name)).map(String::as_str)
    }

    /// Whether the machine's own settings turn `--strict-reconfig-check` off.
    pub(crate) fn skips_reconfig_check(&self) -> bool {
        self.setting("ETCD_STRICT_RECONFIG_CHECK").map(go_value::parse_bool) == Some(Ok(false))
    }

    /// Returns the data directory that the machine's own settings name.
    pub(crate) fn installed_data_dir(&self) -> &str {
        let path = self.setting("ETCD_DATA_DIR").map(|path| path.trim_end_matches('/'));
        path.filter(|path| !path.is_empty()).unwrap_or(DEFAULT_DATA_DIR)
    }

    /// Calls `read` with the machine's sources of settings.
    pub(crate) fn with_sources<T>(&self, read: impl FnOnce(&Sources<'_>) -> T) -> T {
        read(&Sources {
            variables: &self.settings.clone().unwrap_or_default(),
            files: &Files::new(),
            unit: &self.unit,
        })
    }

    /// Parses lines of the form `NAME VALUE`. `needed_files` are the paths that the lines refer to by number.
    pub(super) fn parse(lines: &[String], needed_files: &[String]) -> Self {
        let pairs: Vec<_> = lines.iter().map(|line| line.split_once(' ').unwrap_or((line, ""))).collect();
        let values = |wanted: &'static str| {
            pairs.iter().filter(move |(name, _)| *name == wanted).map(|(_, value)| *value)
        };
        let text = |name| values(name).next().map(str::to_owned);
        let has = |name| values(name).next().is_some();
        let bytes = |name| STANDARD.decode(values(name).next()?).ok();
        let decoded_text = |name| Some(String::from_utf8_lossy(&bytes(name)?).into_owned());
        let state = text("state").unwrap_or_default();
        let process = text("process");
        let assignments = values("unit_environment").filter_map(shlex::split).flatten().collect::<Vec<_>>();
        let mut unit_variables = environment(&assignments.join("\0"));
        for contents in values("unit_file").filter_map(|contents| STANDARD.decode(contents).ok()) {
            unit_variables.extend(env_file::parse_leniently(&String::from_utf8_lossy(&contents)));
        }
        let needed_file = |line: &str| {
            let (number, certificates) = line.split_once(' ').unwrap_or((line, ""));
            Some((
                needed_files.get(number.parse::<usize>().ok()?)?.clone(),
                STANDARD.decode(certificates).ok()?,
            ))
        };
        let facts = Self {
            time: text("time")
                .and_then(|seconds| OffsetDateTime::from_unix_timestamp(seconds.parse().ok()?).ok()),
            // A service that waits for its next attempt is `activating` too, and has no process.
            is_running: process.is_some() || state == "active",
            is_enabled: text("enablement").is_some_and(|word| word == "enabled"),
            process,
            environment: decoded_text("environment")
                .filter(|text| !text.is_empty())
                .map(|text| environment(&text)),
            has_job: has("has_job"),
            boot_id: text("boot_id").unwrap_or_default(),
            unit: Unit {
                arguments: values("unit_arguments")
                    .flat_map(str::split_whitespace)
                    .map(str::to_owned)
                    .collect(),
                variables: unit_variables,
                config_file: None,
            },
            ignores_settings: has("has_loaded_unit") && !has("reads_settings"),
            lacks_drop_in: has("lacks_drop_in"),
            lacks_needrestart_exemption: has("lacks_needrestart_exemption"),
            is_etcds: has("is_etcds"),
            was_static_pod: has("was_static_pod"),
            has_kelsons_pod: has("has_kelsons_pod"),
            pod: None,
            runs_other_binary: has("runs_other_binary"),
            is_stale: has("is_stale"),
            binary: text("binary").unwrap_or_default(),
            binary_stamp: text("binary_stamp"),
            upload_stamp: text("upload_stamp"),
            has_user: has("has_user"),
            has_unit: has("has_unit"),
            has_former: has("has_former"),
            settings: decoded_text("settings").map(|text| env_file::parse_leniently(&text)),
            keys: bytes("keys").unwrap_or_default(),
            settings_file: bytes("settings").unwrap_or_default(),
            flattened: Variables::new(),
            trust_log: Log::parse(&bytes("trust_log").unwrap_or_default()),
            issued: bytes("issued").unwrap_or_default(),
            peer_list: bytes("peer_list").unwrap_or_default(),
            deployments: decoded_text("deployments").unwrap_or_default(),
            needed_files: values("needed_file").filter_map(needed_file).collect(),
            lists_issued_at: values("list_head")
                .filter_map(needed_file)
                .filter_map(|(path, head)| Some((path, revocation::issue_time(&head)?)))
                .collect(),
            listeners: values("listener").filter_map(Listener::parse).collect(),
            was_removed: has("was_removed"),
            digests: values("digest")
                .filter_map(|line| line.split_once("  "))
                .map(|(digest, path)| (path.to_owned(), digest.to_owned()))
                .collect(),
            data: match decoded_text("identity").as_deref().and_then(identity) {
                // An interrupted restore may have replaced only some files, so the identity proves nothing.
                _ if has("is_restoring") => Data::Incomplete,
                Some(identity) => Data::Of(identity),
                None if has("has_data") => Data::Incomplete,
                None => Data::None,
            },
            has_data_elsewhere: false,
            usage: text("usage").unwrap_or_default(),
            free_bytes: values("free_blocks").next().and_then(free_bytes),
            missing_address: text("missing_address"),
        };
        match values("pod").next() {
            Some(json) => facts.of_static_pod(serde_json::from_str(json).unwrap_or_default()),
            None => facts,
        }
    }

    /// Describes `pod` in the terms of a unit, so that the same rules apply. Its image has the binary.
    fn of_static_pod(mut self, pod: PodFacts) -> Self {
        let unit = Unit::of_static_pod(pod.flags.clone(), pod.variables.clone());
        // The member ignores the file of another node, so that is the same as none.
        let is_anothers = |variables: &mut Variables| static_pod::is_anothers(variables, &unit);
        if self.settings.take_if(is_anothers).is_some() {
            self.settings_file.clear();
        }
        let mut environment = pod.applied_variables.clone();
        if let Some(variables) =
            environment.as_mut().filter(|variables| static_pod::is_anothers(variables, &unit))
        {
            variables.clear();
        }
        Self {
            is_enabled: pod.has_manifest && !pod.is_parked,
            environment,
            unit,
            is_etcds: pod.is_etcds,
            binary_stamp: Some(String::new()),
            has_user: true,
            has_unit: true,
            // kubeadm sets a node up without that file, which is the same as an empty one.
            settings: self.settings.or(pod.has_manifest.then(Variables::new)),
            pod: Some(pod),
            ..self
        }
    }
}

/// Returns the boot id of the machine on which this program runs, if its kernel reports one.
pub(crate) fn own_boot_id() -> Option<String> {
    let text = std::fs::read_to_string("/proc/sys/kernel/random/boot_id").ok()?;
    Some(text.trim().to_owned())
}

/// Parses `/proc/PID/environ`.
fn environment(text: &str) -> Variables {
    let pairs = text.split('\0').filter_map(|pair| pair.split_once('='));
    pairs.map(|(name, value)| (name.to_owned(), value.to_owned())).collect()
}

/// Parses `member/identity`. Its ids may have leading zeros, which a member's report leaves out.
fn identity(json: &str) -> Option<Identity> {
    let file: serde_json::Value = serde_json::from_str(json).ok()?;
    let id = |name: &str| {
        let digits = file.get(name)?.as_str()?;
        let id = u64::from_str_radix(digits, 16).ok()?;
        Some(format!("{id:x}"))
    };
    Some(Identity { cluster_id: id("cluster_id")?, member_id: id("member_id")? })
}

/// Parses the free blocks, their size and the total blocks. Some network and FUSE file systems report no
/// size.
fn free_bytes(text: &str) -> Option<u64> {
    let numbers: Option<Vec<u64>> = text.split(' ').map(|number| number.parse().ok()).collect();
    match numbers?[..] {
        [free_blocks, block_bytes, total_blocks] if total_blocks > 0 => {
            Some(free_blocks.saturating_mul(block_bytes))
        }
        _ => None,
    }
}
