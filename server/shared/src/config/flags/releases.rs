//! [`Release`]: which flags and values each release of etcd accepts.
//!
//! Kelson accepts the flags of all releases from 3.4 to 3.7, and values with units. etcd exits on a flag or a
//! value that it does not know, so settings that work under Kelson can fail after a rollback.
//!
//! Source: the flag definitions in etcd's `etcdmain/config.go` and `embed/config.go`, and the gates in
//! `server/features`, at each tag from v3.4.0 to v3.7.1.

use std::fmt;

use super::{Kind, find, go_value, is_only_kelsons, renamed};
use crate::config::feature_gates::GATES;

/// A release of etcd 3.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Release {
    minor: u32,
    patch: u32,
}

/// The first patch release of 3.4, 3.5, 3.6 and 3.7 that has a flag.
type Since = [u32; 4];

/// No patch release of that series has the flag.
const NO: u32 = u32::MAX;

/// The flags that some release does not have. All releases have Kelson's other flags, apart from those that
/// are [only Kelson's](is_only_kelsons).
#[rustfmt::skip]
const HISTORY: &[(Since, &[&str])] = &[
    ([NO, NO, NO, NO], &["client-cert-allowed-cn", "metrics-skip-client-san-verification"]),
    ([NO, NO, 0, NO], &["experimental-warning-unary-request-duration"]),
    ([NO, NO, 0, 0], &[
        "bootstrap-defrag-threshold-megabytes", "compact-hash-check-time", "compaction-batch-limit", "compaction-sleep-interval",
        "corrupt-check-time", "discovery-cacert", "discovery-cert", "discovery-dial-timeout", "discovery-endpoints",
        "discovery-insecure-skip-tls-verify", "discovery-insecure-transport", "discovery-keepalive-time",
        "discovery-keepalive-timeout", "discovery-key", "discovery-password", "discovery-request-timeout", "discovery-token",
        "discovery-user", "distributed-tracing-address", "distributed-tracing-instance-id", "distributed-tracing-sampling-rate",
        "distributed-tracing-service-name", "downgrade-check-time", "enable-distributed-tracing", "feature-gates", "log-format",
        "max-learners", "memory-mlock", "peer-skip-client-san-verification", "snapshot-catchup-entries", "warning-apply-duration",
        "warning-unary-request-duration", "watch-progress-notify-interval",
    ]),
    ([NO, 0, 0, NO], &[
        "experimental-bootstrap-defrag-threshold-megabytes", "experimental-distributed-tracing-address",
        "experimental-distributed-tracing-instance-id", "experimental-distributed-tracing-service-name",
        "experimental-downgrade-check-time", "experimental-enable-distributed-tracing", "experimental-memory-mlock",
        "experimental-txn-mode-write-with-shared-buffer",
    ]),
    ([NO, 0, 0, 0], &[
        "backend-bbolt-freelist-type", "client-cert-file", "client-key-file", "enable-log-rotation", "log-rotation-config-json",
        "peer-client-cert-file", "peer-client-key-file", "raft-read-timeout", "raft-write-timeout", "self-signed-cert-validity",
        "socket-reuse-address", "socket-reuse-port", "v2-deprecation",
    ]),
    ([NO, 5, 0, NO], &["experimental-compact-hash-check-enabled", "experimental-compact-hash-check-time"]),
    ([NO, 11, 0, NO], &["experimental-distributed-tracing-sampling-rate"]),
    ([NO, 14, 0, NO], &["experimental-snapshot-catchup-entries", "experimental-stop-grpc-service-on-defrag"]),
    ([NO, 16, 0, NO], &["experimental-compaction-sleep-interval"]),
    ([0, NO, NO, NO], &["debug", "experimental-backend-bbolt-freelist-type", "log-output", "log-package-levels"]),
    ([0, 0, NO, NO], &[
        "enable-v2", "experimental-enable-v2v3", "proxy", "proxy-dial-timeout", "proxy-failure-wait", "proxy-read-timeout",
        "proxy-refresh-interval", "proxy-write-timeout",
    ]),
    ([0, 0, 0, NO], &[
        "discovery", "discovery-proxy", "experimental-compaction-batch-limit", "experimental-corrupt-check-time",
        "experimental-enable-lease-checkpoint", "experimental-initial-corrupt-check",
        "experimental-peer-skip-client-san-verification",
    ]),
    ([10, 0, 0, 0], &["auth-token-ttl", "unsafe-no-fsync"]),
    ([11, 0, 0, NO], &["experimental-watch-progress-notify-interval"]),
    ([16, 0, 0, NO], &["experimental-warning-apply-duration"]),
    ([20, 2, 0, NO], &["experimental-enable-lease-checkpoint-persist"]),
    ([20, 5, 0, 0], &["max-concurrent-streams"]),
    ([25, 8, 0, 0], &["listen-client-http-urls", "tls-max-version", "tls-min-version"]),
    ([31, NO, NO, NO], &["next-cluster-version-compatible"]),
];

/// The feature gates that etcd 3.6 does not have, each with the minor version that has added it.
const NEWER_GATES: [(&str, u32); 3] =
    [("FastLeaseKeepAlive", 7), ("PriorityRequest", 7), ("NonBlockingDefrag", 8)];

/// The first patch releases with the fix of CVE-2026-33413, which requires a login for member lists and lease
/// renewals, and the root role for compactions. Source: etcd's changelogs.
const STRICT_AUTH: Since = [42, 28, 9, 0];

/// The flags that take a list of names, and the first releases that split that list. An earlier one takes it
/// for one name, and so refuses every certificate. Source: etcd's pull request 18160.
const NAME_LISTS: ([&str; 3], Since) =
    (["client-cert-allowed-hostname", "peer-cert-allowed-cn", "peer-cert-allowed-hostname"], [NO, 15, 0, 0]);

/// How a release would treat some settings.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Review {
    /// The reasons why etcd would exit. None quotes a value, which could be a secret.
    pub refusals: Vec<String>,
    /// The variables that configure Kelson, and that etcd would not read.
    pub ignored_variables: Vec<String>,
}

impl fmt::Display for Release {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "3.{}.{}", self.minor, self.patch)
    }
}

impl Release {
    /// Parses a version such as `3.5.21`, `v3.5.21` or `3.5.21-0`. Returns `None` unless it is from 3.4 to
    /// 3.7.
    pub fn parse(version: &str) -> Option<Self> {
        let (minor, rest) = version.trim_start_matches('v').strip_prefix("3.")?.split_once('.')?;
        let patch = rest.split(|character: char| !character.is_ascii_digit()).next()?;
        Some(Self {
            minor: minor.parse().ok().filter(|minor| (4..=7).contains(minor))?,
            patch: patch.parse().ok()?,
        })
    }

    /// Returns the release in the tag of `image`.
    pub fn of_image(image: &str) -> Option<Self> {
        let name = image.split('@').next()?.rsplit('/').next()?;
        Self::parse(name.split_once(':')?.1)
    }

    fn is_at_least(self, since: Since) -> bool {
        self.patch >= since[self.minor as usize - 4]
    }

    /// Whether the release enforces the same auth rules as Kelson.
    pub fn has_strict_auth(self) -> bool {
        self.is_at_least(STRICT_AUTH)
    }

    fn has_flag(self, name: &str) -> bool {
        match HISTORY.iter().find(|(_, names)| names.contains(&name)) {
            Some((since, _)) => self.is_at_least(*since),
            None => find(name).is_some() && !is_only_kelsons(name),
        }
    }

    /// Returns what this release would refuse or ignore among the words of a command line and `variables`.
    pub fn review(self, words: &[String], variables: &[(String, String)]) -> Review {
        let mut review = Review::default();
        let mut words = words.iter().peekable();
        let mut given_names = Vec::new();
        while let Some(word) = words.next() {
            let Some(flag) = word.strip_prefix('-').map(|rest| rest.trim_start_matches('-')) else {
                continue;
            };
            let (name, value) = match flag.split_once('=') {
                Some((name, value)) => (name, Some(value)),
                None => (flag, words.next_if(|next| !next.starts_with('-')).map(String::as_str)),
            };
            given_names.push(name);
            if !self.has_flag(name) {
                let advice = self.equivalent(name, value).map(|other| format!(" (write {other} instead)"));
                review.refusals.push(format!("it has no flag --{name}{}", advice.unwrap_or_default()));
            } else if let Some(fault) = value.and_then(|value| self.fault_in_value(name, value)) {
                review.refusals.push(format!("--{name} {fault}"));
            }
        }
        for (variable, value) in variables.iter().filter(|(_, value)| !value.is_empty()) {
            let Some(name) = variable.strip_prefix("ETCD_").map(|rest| rest.to_lowercase().replace('_', "-"))
            else {
                continue;
            };
            if !self.has_flag(&name) {
                if find(&name).or(renamed(&name)).is_some() {
                    review.ignored_variables.push(variable.clone());
                }
            } else if given_names.contains(&&*name) {
                review.refusals.push(format!("{variable} and --{name} are both set"));
            } else if let Some(fault) = self.fault_in_value(&name, value) {
                review.refusals.push(format!("{variable} {fault}"));
            }
        }
        review
    }

    /// Says what is wrong with `value`, as the rest of a sentence about the flag `name`.
    fn fault_in_value(self, name: &str, value: &str) -> Option<String> {
        let (list_flags, since) = NAME_LISTS;
        if list_flags.contains(&name) && value.contains(',') && !self.is_at_least(since) {
            return Some("must be one name, because etcd takes a list only from 3.5.15 on".to_owned());
        }
        // Kelson's parser also takes days, which Go's does not.
        let is_duration = go_value::parse_duration(value).is_ok() && !value.contains('d');
        let (is_valid, fault) = match find(name).or(renamed(name))?.kind {
            Kind::Int => (go_value::parse_int(value).is_ok(), "must be a number without a unit"),
            Kind::Uint | Kind::Uint32 => {
                (go_value::parse_uint(value).is_ok(), "must be a number without a unit")
            }
            Kind::Bool => (go_value::parse_bool(value).is_ok(), "must be true or false"),
            Kind::Duration => (is_duration, "must be a duration in h, m, s or ms"),
            Kind::Gates => {
                let (gate, _) = NEWER_GATES
                    .into_iter()
                    .find(|(gate, since)| self.minor < *since && value.contains(gate))?;
                return Some(format!("has the unknown gate {gate}"));
            }
            Kind::Text if name == "auto-compaction-retention" => (
                value.is_empty() || value.parse::<u64>().is_ok() || is_duration,
                "must be a number, or a duration in h, m or s",
            ),
            _ => return None,
        };
        (!is_valid).then(|| fault.to_owned())
    }

    /// Returns this release's spelling of the flag `name`, which Kelson accepts too.
    fn equivalent(self, name: &str, value: Option<&str>) -> Option<String> {
        if name == "feature-gates" {
            let former_flag = |setting: &str| {
                let (gate, state) = setting.trim().split_once('=')?;
                let flag =
                    format!("experimental-{}", GATES.iter().find(|known| known.name == gate)?.former_flag);
                self.has_flag(&flag).then(|| format!("--{flag}={state}"))
            };
            return Some(value?.split(',').map(former_flag).collect::<Option<Vec<_>>>()?.join(" "));
        }
        let other_name = match name.strip_prefix("experimental-") {
            Some(rest) => match GATES.iter().find(|gate| gate.former_flag == rest) {
                Some(gate) if self.has_flag("feature-gates") => {
                    return Some(format!("--feature-gates={}={}", gate.name, value.unwrap_or("true")));
                }
                _ => rest.to_owned(),
            },
            None => format!("experimental-{name}"),
        };
        self.has_flag(&other_name).then(|| format!("--{other_name}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn refusals(version: &str, line: &str) -> Vec<String> {
        let words: Vec<_> = line.split(' ').map(str::to_owned).collect();
        Release::parse(version).unwrap().review(&words, &[]).refusals
    }

    #[test]
    fn kubeadms_flags_fit_only_the_release_that_they_were_written_for() {
        let new = "--name=a --feature-gates=InitialCorruptCheck=true --watch-progress-notify-interval=5s";
        let old = "--name a --experimental-initial-corrupt-check=true --experimental-watch-progress-notify-interval=5s";
        for (version, line) in
            [("3.4.13", old), ("3.5.1", old), ("3.6.4", old), ("3.6.4", new), ("3.7.1", new)]
        {
            assert_eq!(refusals(version, line), [""; 0], "{version}");
        }
        assert_eq!(
            refusals("3.5.21", new),
            [
                "it has no flag --feature-gates (write --experimental-initial-corrupt-check=true instead)",
                "it has no flag --watch-progress-notify-interval (write --experimental-watch-progress-notify-interval instead)"
            ]
        );
        assert!(refusals("3.7.0", old)[0].contains("write --feature-gates=InitialCorruptCheck=true"));
        assert_eq!(refusals("3.5.7", "--tls-min-version=TLS1.3").len(), 1);
        assert_eq!(refusals("3.5.8", "--tls-min-version=TLS1.3").len(), 0);
    }

    #[test]
    fn values_that_only_kelson_reads_are_refused() {
        let line = "--quota-backend-bytes=8GiB --election-timeout 5s --auto-compaction-retention=1d \
                    --corrupt-check-time=1d --feature-gates=PriorityRequest=true";
        assert_eq!(refusals("3.6.4", line).len(), 5);
        let line = "--quota-backend-bytes=-1 --election-timeout 5000 --auto-compaction-retention=8 --pre-vote \
                    --corrupt-check-time=24h --feature-gates=PriorityRequest=true";
        assert_eq!(refusals("3.7.1", line), [""; 0]);
        assert_eq!(refusals("3.7.1", "--feature-gates=NonBlockingDefrag=true").len(), 1);
    }

    #[test]
    fn only_a_later_release_takes_a_list_of_names() {
        for (version, names, count) in [("3.5.14", "a,b", 1), ("3.5.14", "a", 0), ("3.5.15", "a,b", 0)] {
            assert_eq!(
                refusals(version, &format!("--peer-cert-allowed-cn={names}")).len(),
                count,
                "{version} {names}"
            );
        }
    }

    #[test]
    fn an_unknown_variable_is_only_ignored() {
        let variables = [
            ("ETCD_FAIRNESS", "false"),
            ("ETCD_QUOTA_BACKEND_BYTES", "8GiB"),
            ("ETCD_UNSUPPORTED_ARCH", "arm64"),
        ];
        let variables = variables.map(|(name, value)| (name.to_owned(), value.to_owned()));
        let review = Release::parse("3.7.1").unwrap().review(&[], &variables);
        assert_eq!(review.ignored_variables, ["ETCD_FAIRNESS"]);
        assert_eq!(review.refusals, ["ETCD_QUOTA_BACKEND_BYTES must be a number without a unit"]);
    }

    #[test]
    fn a_release_is_read_from_a_tag_and_from_nothing_else() {
        for image in ["registry.example:5000/etcd:3.5.21-0", "etcd:v3.5.21@sha256:ab"] {
            assert_eq!(Release::of_image(image), Release::parse("3.5.21"));
        }
        for image in ["host:3.5.1/etcd", "etcd@sha256:ab", "etcd:latest", "etcd:3.8.0", "etcd:3.5"] {
            assert_eq!(Release::of_image(image), None, "{image}");
        }
    }

    #[test]
    fn the_auth_rules_changed_in_three_patch_releases() {
        for (before, first) in
            [("3.4.41", "3.4.42"), ("3.5.27", "3.5.28"), ("3.6.8", "3.6.9"), ("3.4.23", "3.7.0")]
        {
            assert!(!Release::parse(before).unwrap().has_strict_auth());
            assert!(Release::parse(first).unwrap().has_strict_auth());
        }
    }
}
