//! [`Settings`]: all settings of a member, in a type that can gain more.

use std::net::IpAddr;
use std::path::PathBuf;
use std::time::Duration;

use kelson_raft::config::LeaderPriority;

use super::archive::ArchiveSettings;
use super::diagnostics::Note;
use super::discovery::Discovery;
use super::flags::merge::Values;
use super::flags::redacted;
use super::prefix_rules::{Flaw, PrefixRules};
use super::self_add::SelfAdd;
use super::traces::TraceSettings;
use super::{Config, Ending, validate};
use crate::base::encryption::KeySource;

/// `--lease-checkpoint-interval` by default. Source: etcd's `defaultLeaseCheckpointInterval`.
const LEASE_CHECKPOINT_INTERVAL_DEFAULT: Duration = Duration::from_secs(300);

/// Longest `--restored`, in bytes.
const TOKEN_BYTES_MAX: usize = 256;

/// The validated settings of one member.
///
/// A new field in [`Config`] would break the struct literals of its users, so new settings go here.
#[derive(Clone, Debug)]
pub struct Settings {
    /// The settings that release 0.2.0 has.
    pub config: Config,
    pub later: LaterSettings,
    /// The command line without the program's name and without credentials.
    pub arguments: Vec<String>,
}

/// The settings added after release 0.2.0. A new setting is a field here, which [`LaterSettings::of`] reads.
///
/// The default of each field's type must be the default of its flag.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct LaterSettings {
    pub(crate) leases: LeaseSettings,
    /// `--shadow-dir`: the copy from which an adoption starts.
    pub shadow_dir: Option<PathBuf>,
    pub storage: StorageSettings,
    pub(crate) archive: ArchiveSettings,
    pub(crate) quotas: QuotaSettings,
    /// `--leader-priority` or `--witness`.
    pub(crate) leader_priority: LeaderPriority,
    /// `--replica`.
    pub has_replica_flag: bool,
    /// `--fairness=false`.
    pub(crate) is_fairness_off: bool,
    /// `--client-failover=false`.
    pub(crate) is_failover_off: bool,
    /// `--client-failover-all-watches=false`, which `--client-failover=false` implies.
    pub(crate) keeps_plain_watches: bool,
    pub(crate) discovery: Option<Discovery>,
    pub self_add: Option<SelfAdd>,
    /// `--restored`.
    pub(crate) restored: Option<String>,
    pub(crate) traces: Option<TraceSettings>,
    /// `--auth-root-password-file`.
    pub(crate) root_password_file: Option<PathBuf>,
    /// Whether the member belongs to an embedded cluster, such as that of `kelson dev`, which deletes its
    /// data. No flag sets it.
    pub is_throwaway: bool,
}

impl LaterSettings {
    /// Reads the flags, and sets what they imply in `config`.
    fn of(values: &Values, config: &mut Config, notes: &mut Vec<Note>) -> Result<Self, String> {
        let leases = validate::leases(values)?;
        let path = |name| {
            Some(values.text(name))
                .filter(|path| !path.is_empty())
                .map(PathBuf::from)
        };
        let restored = Some(values.text("restored")).filter(|token| !token.is_empty());
        if restored
            .as_ref()
            .is_some_and(|token| token.len() > TOKEN_BYTES_MAX)
        {
            return Err(format!("--restored has at most {TOKEN_BYTES_MAX} bytes"));
        }
        let storage = StorageSettings {
            compresses: values.bool("compression"),
            keys: KeySource::of(|name| values.text(name))?,
        };
        let quotas = QuotaSettings::of(values, config, notes)?;
        let is_failover_off = !values.bool("client-failover");
        let wants_all_watches = values.bool("client-failover-all-watches");
        if wants_all_watches && is_failover_off && values.is_given("client-failover-all-watches") {
            notes.push(Note::WithoutEffect {
                setting: "--client-failover-all-watches".to_owned(),
                reason: "--client-failover is false",
            });
        }
        Ok(Self {
            storage,
            quotas,
            has_replica_flag: validate::replica(values)?,
            leader_priority: validate::leader_priority(values)?,
            archive: ArchiveSettings::of(values)?,
            is_fairness_off: !values.bool("fairness"),
            is_failover_off,
            keeps_plain_watches: is_failover_off || !wants_all_watches,
            discovery: Discovery::of(values, config, notes)?,
            self_add: SelfAdd::of(values, config)?,
            traces: TraceSettings::of(values, &config.name, notes)?,
            root_password_file: path("auth-root-password-file"),
            is_throwaway: false,
            shadow_dir: path("shadow-dir"),
            leases,
            restored,
        })
    }
}

/// How the member stores its data.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StorageSettings {
    /// `--compression`.
    pub(crate) compresses: bool,
    /// `--encryption-key-file` or `--encryption-key-command`.
    pub keys: KeySource,
}

impl Default for StorageSettings {
    fn default() -> Self {
        Self {
            compresses: true,
            keys: KeySource::None,
        }
    }
}

/// What keeps the database from reaching its quota.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct QuotaSettings {
    /// `--compact-near-quota`.
    pub(crate) compacts_near_quota: bool,
    /// `--quota-prefix-bytes`.
    pub(crate) prefix_rules: PrefixRules,
    /// The rules of `--quota-prefix-bytes` that cannot work.
    pub(crate) flawed_rules: Vec<Flaw>,
}

impl QuotaSettings {
    /// Reads the flags. `notes` shows which rules of the configuration file are overridden.
    fn of(values: &Values, config: &Config, notes: &[Note]) -> Result<Self, String> {
        const FLAG: &str = "quota-prefix-bytes";
        let (prefix_rules, mut flawed_rules) = PrefixRules::read(
            values.earlier(FLAG),
            &values.text(FLAG),
            config.cluster.quota_backend_bytes,
        )?;
        for note in notes {
            if let Note::WithoutEffect { setting, .. } = note
                && let Some((FLAG, rules)) = setting.split_once(": ")
            {
                let cause = "is ignored: a later key, a flag or a variable overrides it";
                flawed_rules.push(Flaw::new(rules, cause.to_owned()));
            }
        }
        Ok(Self {
            compacts_near_quota: values.bool("compact-near-quota"),
            prefix_rules,
            flawed_rules,
        })
    }
}

/// The settings of leases.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct LeaseSettings {
    /// `--lease-checkpoint-interval`: the time without a renewal after which a lease gets a checkpoint.
    pub(super) checkpoint_interval: Duration,
}

impl Default for LeaseSettings {
    fn default() -> Self {
        Self {
            checkpoint_interval: LEASE_CHECKPOINT_INTERVAL_DEFAULT,
        }
    }
}

impl Settings {
    /// Reads a command line without the program's name, an environment, and the file that they name. Returns
    /// the settings, and notes to log once logging has started.
    ///
    /// `default_host` is called at most once, for the address to advertise in place of an unspecified one.
    ///
    /// # Errors
    /// The reason why no server is to be started, which includes `--help` and `--version`.
    pub fn load(
        arguments: &[String],
        environment: &[(String, String)],
        default_host: impl FnOnce() -> Option<IpAddr>,
    ) -> Result<(Self, Vec<Note>), Ending> {
        if let Some(command @ ("gateway" | "grpc-proxy")) = arguments.first().map(String::as_str) {
            return Err(Ending::Invalid(format!(
                "the command {command} is not served by this server"
            )));
        }
        let mut values = Values::read(arguments, environment)?;
        let mut notes = values.take_notes();
        let mut config = validate::config(&values, &mut notes, default_host).map_err(Ending::Invalid)?;
        let later = LaterSettings::of(&values, &mut config, &mut notes).map_err(Ending::Invalid)?;
        let settings = Self {
            config,
            later,
            arguments: redacted(arguments),
        };
        Ok((settings, notes))
    }

    /// Returns the [`Config`], unless that would drop a setting which differs from its default.
    pub(super) fn into_config(self) -> Result<Config, Ending> {
        if self.later != LaterSettings::default() {
            let why = "a Config cannot hold the settings added after release 0.2.0; use Settings::load";
            return Err(Ending::Invalid(why.to_owned()));
        }
        Ok(self.config)
    }

    /// Returns the time without a renewal after which a lease gets a checkpoint, or `None` if that gate is
    /// off.
    pub(crate) fn lease_checkpoint_interval(&self) -> Option<Duration> {
        let is_on = self.config.feature_gates.enabled("LeaseCheckpoint");
        is_on.then_some(self.later.leases.checkpoint_interval)
    }
}

impl From<Config> for Settings {
    /// Gives the other settings their defaults.
    fn from(config: Config) -> Self {
        Self {
            config,
            later: LaterSettings::default(),
            arguments: Vec::new(),
        }
    }
}
