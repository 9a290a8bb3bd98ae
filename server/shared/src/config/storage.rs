//! The settings of how a member stores its data, and of what keeps it below its quota.

use super::diagnostics::Note;
use super::flags::merge::Values;
use super::prefix_rules::{Flaw, PrefixRules};
use crate::base::encryption::KeySource;

/// How the member stores its data.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StorageSettings {
    /// `--compression`.
    pub compresses: bool,
    /// `--encryption-key-file` or `--encryption-key-command`.
    pub keys: KeySource,
}

/// What keeps the database from reaching its quota.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct QuotaSettings {
    /// `--compact-near-quota`; `None` if it is not given, in which case it depends on the store's data.
    pub compacts_near_quota: Option<bool>,
    /// `--quota-prefix-bytes`.
    pub prefix_rules: PrefixRules,
    /// The rules of `--quota-prefix-bytes` that cannot work.
    pub flawed_rules: Vec<Flaw>,
}

impl QuotaSettings {
    /// Reads the flags. `notes` shows which rules of the configuration file are overridden.
    pub(super) fn of(values: &Values, quota_bytes: Option<u64>, notes: &[Note]) -> Result<Self, String> {
        const FLAG: &str = "quota-prefix-bytes";
        let (prefix_rules, mut flawed_rules) =
            PrefixRules::read(values.earlier(FLAG), &values.text(FLAG), quota_bytes)?;
        for note in notes {
            if let Note::WithoutEffect { setting, .. } = note
                && let Some((FLAG, rules)) = setting.split_once(": ")
            {
                let cause = "is ignored: a later key, a flag or a variable overrides it";
                flawed_rules.push(Flaw::new(rules, cause.to_owned()));
            }
        }
        let compacts_near_quota =
            values.is_given("compact-near-quota").then(|| values.bool("compact-near-quota"));
        Ok(Self { compacts_near_quota, prefix_rules, flawed_rules })
    }
}
