//! Finds the settings that a member would accept, but that would stop writes, delete backups or do nothing.
//! No I/O.

use kelson_shared::config::archive::{ArchiveSettings, parse_period};
use kelson_shared::config::flags::{self, quantity};
use kelson_shared::status::report::Database;
use kelson_shared::status::units::bytes;

use super::destinations::ARCHIVE_URL;
use crate::setup::env_file::Variables;

pub(crate) const QUOTA: &str = "ETCD_QUOTA_BACKEND_BYTES";
const RETENTION: &str = "ETCD_ARCHIVE_RETENTION";

/// A retention below this many seconds was likely meant as months, unless it is written in seconds.
const SHORT_RETENTION_SECONDS: u64 = 3600;

/// Returns the mistake in giving the variable `name` its `value`, with the remedy.
pub(crate) fn in_variable(name: &str, value: &str) -> Option<String> {
    match intended_variable(name).filter(|_| !value.is_empty()) {
        Some(intended_name) => Some(format!("{name} is not a setting; did you mean {intended_name}?")),
        None if name == QUOTA && lacks_unit(value) => Some(format!(
            "a quota of {value} bytes would make the cluster reject writes; add a unit, as in 8GiB"
        )),
        None if name == "ETCD_ENABLE_STATUS_PAGE" && quantity::boolean(value) == Ok(false) => Some(format!(
            "'kelson cluster' needs the members' status reports, so it does not turn {name} off"
        )),
        None => None,
    }
}

/// As [`in_variable`], for a value that no member has yet. A short retention that is in effect may stay.
pub(crate) fn in_new_variable(name: &str, value: &str) -> Option<String> {
    let is_in_seconds = value.strip_suffix('s').is_some_and(|number| number.parse::<u64>().is_ok());
    match parse_period(value).map(|period| period.as_secs()) {
        Ok(seconds @ ..SHORT_RETENTION_SECONDS) if name == RETENTION && !is_in_seconds => Some(format!(
            "{name}={value} would delete all but the last {seconds} s of the backups, because m means minutes. For \
             months, write days, as in 90d. If you do mean {seconds} s, write {seconds}s"
        )),
        _ => in_variable(name, value),
    }
}

/// Returns the refusal of a `quota` that the data of a member with `database` would fill. A quota that is no
/// lower than that member's own passes, because it makes nothing worse.
pub(crate) fn in_quota(quota: u64, database: &Database) -> Option<String> {
    let is_lower = database.quota_bytes.is_none_or(|present| quota < present);
    (is_lower && quota <= database.in_use_bytes).then(|| {
        format!(
            "a quota of {} would make the cluster reject writes, because the database has {}. Check the unit of \
             {QUOTA}. If the quota is right, first make room as described in docs/recovery/quota.md",
            bytes(quota),
            bytes(database.in_use_bytes)
        )
    })
}

/// Returns what a member deletes from its archive once its flattened settings are `new` instead of `old`.
pub(crate) fn deleted_backups(old: &Variables, new: &Variables) -> Option<String> {
    let default = format!("{}d", ArchiveSettings::default().retention.as_secs() / (24 * 3600));
    let [old, new] = [old, new].map(|settings| {
        let value = |name| settings.get(name).filter(|value| !value.is_empty());
        value(ARCHIVE_URL).map(|_| value(RETENTION).unwrap_or(&default))
    });
    let (old, new) = old.zip(new)?;
    (parse_period(new).ok()? < parse_period(old).ok()?).then(|| {
        format!(
            "The retention becomes shorter, so the members will delete the backups between {new} and {old} old. Those \
             times can then NEVER be restored."
        )
    })
}

/// Whether `quota` is a bare number below 1 MiB, which was likely meant as GiB or MiB. A member accepts it as
/// bytes, as etcd does.
fn lacks_unit(quota: &str) -> bool {
    quantity::integer(quota).is_ok_and(|bytes| (1..1 << 20).contains(&bytes))
}

/// Returns the variable of a flag if `name` is that variable in the wrong case, or with a missing or mistyped
/// prefix. A member would ignore such a name in silence, because `kelson.env` also holds variables for other
/// programs.
fn intended_variable(name: &str) -> Option<String> {
    let uppercase_name = name.to_uppercase();
    let rest = match uppercase_name.split_once('_') {
        Some((prefix, rest)) if prefix == "KELSON" || strsim::damerau_levenshtein(prefix, "ETCD") <= 1 => {
            rest
        }
        _ => &uppercase_name,
    };
    let intended_name = format!("ETCD_{rest}");
    let flag = rest.to_lowercase().replace('_', "-");
    (intended_name != name && flags::all().any(|known| known.name == flag)).then_some(intended_name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_small_bare_quota_lacks_its_unit() {
        for quota in ["8", "8192"] {
            assert!(lacks_unit(quota), "{quota}");
        }
        for quota in ["", "0", "-1", "8GiB", "64KiB", "8B", "1048576", "8589934592"] {
            assert!(!lacks_unit(quota), "{quota}");
        }
    }

    #[test]
    fn a_slip_in_the_prefix_of_a_setting_is_recognized_and_other_variables_are_not() {
        for prefix in ["", "ECTD_", "ETC_", "etcd_", "KELSON_"] {
            let intended = intended_variable(&format!("{prefix}QUOTA_BACKEND_BYTES"));
            assert_eq!(intended.as_deref(), Some("ETCD_QUOTA_BACKEND_BYTES"), "{prefix}");
        }
        for name in ["ETCD_QUOTA_BACKEND_BYTES", "AWS_REGION", "VAULT_NAME", "FLAGS", "https_proxy"] {
            assert_eq!(intended_variable(name), None, "{name}");
        }
    }

    #[test]
    fn a_retention_of_less_than_an_hour_must_be_written_in_seconds() {
        for (values, is_refused) in
            [(["3m", "59m", "3m0s", "0.5h"], true), (["180s", "60m", "1h", ""], false)]
        {
            assert_eq!(values.map(|value| in_new_variable(RETENTION, value).is_some()), [is_refused; 4]);
        }
    }

    #[test]
    fn only_a_shorter_retention_of_an_existing_archive_deletes_backups() {
        let with = |retention: &str| {
            [(ARCHIVE_URL, "s3://a/b"), (RETENTION, retention)]
                .map(|(name, value)| (name.to_owned(), value.to_owned()))
                .into()
        };
        assert!(deleted_backups(&with("30d"), &with("")).unwrap().contains("between 7d and 30d old"));
        for old in [with("1d"), with("48h"), Variables::new()] {
            assert_eq!(deleted_backups(&old, &with("2d")), None);
        }
    }

    #[test]
    fn only_a_lower_quota_that_the_data_fills_is_refused() {
        for (present, new, is_refused) in [
            (Some(99), 12, true),
            (None, 8, true),
            (Some(99), 13, false),
            (Some(8), 8, false),
            (Some(8), 9, false),
        ] {
            let database = Database { in_use_bytes: 12, quota_bytes: present, ..Database::default() };
            assert_eq!(in_quota(new, &database).is_some(), is_refused, "{present:?} {new}");
        }
    }
}
