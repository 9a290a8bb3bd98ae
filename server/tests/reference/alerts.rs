//! Generates the page on alerts from the rules, and holds their thresholds to those of the code.

use kelson_shared::status::problem_kind::{
    ARCHIVE_SECONDS, BACKUP_INTERVALS, EXPIRY_DAYS, FULL_DISK_MIB, LAG_ENTRIES, QUOTA_PERCENT, SLOW_FSYNC_MS,
    UNPLANNED_ELECTIONS,
};
use kelson_storage::disk::DiskSpace;
use kelson_storage::feature_level::FeatureLevel;

use super::{assert_page, link};

const RULES: &str = include_str!("../../../deploy/prometheus/kelson.rules.yaml");

/// The text of one alert's rule, after its name.
struct Rule {
    name: &'static str,
    text: &'static str,
}

fn rules() -> impl Iterator<Item = Rule> {
    RULES.split("- alert: ").skip(1).map(|rule| {
        let (name, text) = rule.split_once('\n').expect("a name on its own line");
        Rule { name, text }
    })
}

impl Rule {
    /// Returns the value of the line with `key`.
    fn value(&self, key: &str) -> Option<&'static str> {
        self.text.lines().find_map(|line| line.trim_start().strip_prefix(key)?.strip_prefix(": "))
    }

    /// Returns the expression, with one space after each of its words.
    fn expression(&self) -> String {
        let (_, rest) = self.text.split_once(" expr:").expect("an expression");
        let words = rest.split_whitespace().take_while(|word| !["for:", "labels:"].contains(word));
        words.flat_map(|word| [word, " "]).collect()
    }
}

#[test]
fn the_page_is_current() {
    let rows = rules().map(|rule| {
        let [page, severity, summary] =
            ["runbook_url", "severity", "summary"].map(|key| rule.value(key).expect(key));
        let delay = rule.value("for").unwrap_or("0m");
        format!("| {} | {severity} | {delay} | {summary} |\n", link(rule.name, page))
    });
    let text = format!(
        "# Alerts

These are the rules of `deploy/prometheus/kelson.rules.yaml`. Each alert keeps the labels `cluster`, `namespace` and
`job` of its targets, in which the members of one cluster must agree. Replicas and learners never count toward the quorum.

| alert | severity | after | condition |
|---|---|---|---|
{}",
        rows.collect::<String>()
    );
    assert_page("alerts", &text);
}

#[test]
fn the_alerts_have_the_thresholds_of_the_problems() {
    let quota = QUOTA_PERCENT as f64 / 100.0;
    let [least, share, most] = [0, 1 << 33, u64::MAX].map(|size| DiskSpace::new(0, size).warning_bytes());
    let nearly_full = format!("/ {}, {} * 2^20, {} * 2^30)", (1 << 33) / share, least >> 20, most >> 30);
    for (name, comparison) in [
        ("KelsonFrequentElections", format!(">= {UNPLANNED_ELECTIONS}")),
        ("KelsonBackupTooOld", format!("> {BACKUP_INTERVALS} * kelson_backup_interval_seconds")),
        ("KelsonArchiveTooOld", format!("> {ARCHIVE_SECONDS}")),
        ("KelsonQuotaNearlyUsed", format!("> {quota}")),
        ("KelsonPrefixQuotaNearlyUsed", format!(">= {quota}")),
        ("KelsonReplicaBehind", format!(">= {LAG_ENTRIES}")),
        ("KelsonFeatureLevelHeldBack", format!("< {}", FeatureLevel::MAX.number())),
        ("KelsonDiskSlow", format!(">= {}", SLOW_FSYNC_MS as f64 / 1000.0)),
        ("KelsonDiskNearlyFull", nearly_full),
        ("KelsonDiskFull", format!("< {FULL_DISK_MIB} * 2^20")),
        ("KelsonCertificateExpiresSoon", format!("< {EXPIRY_DAYS} * 86400")),
        ("KelsonClientCertificateExpiresSoon", format!("< {EXPIRY_DAYS} * 86400")),
    ] {
        let expression = rules().find(|rule| rule.name == name).expect(name).expression();
        assert!(expression.contains(&format!(" {comparison} ")), "{name} needs `{comparison}`: {expression}");
    }
}
