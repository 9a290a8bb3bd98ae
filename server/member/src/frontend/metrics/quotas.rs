//! Metrics of `--compact-near-quota`, `--quota-prefix-bytes` and the reserve above the quota.

use std::collections::BTreeSet;

use kelson_shared::base::key_text::bounded;
use kelson_shared::base::metrics_text::Text;
use kelson_storage::store::StoreReader;

use crate::api::services::near_quota::NearQuotaCompactions;
use crate::api::services::prefix_quota::{PrefixQuotas, PrefixUsage};
use crate::api::services::reserve::Runaway;

/// Writes the metrics. `/metrics` needs no credentials, so they show only the prefixes that the operator has
/// written into the flag, and never one that a star matches, which a client has chosen.
pub(super) fn write(
    text: &mut Text,
    near_quota: &NearQuotaCompactions,
    quotas: Option<&PrefixQuotas>,
    reader: &StoreReader,
) {
    text.counter(
        "kelson_compactions_near_quota_total",
        "Compactions that this member has proposed because the database was near its quota.",
        near_quota.count(),
    );
    let usage = quotas.map(|quotas| quotas.usage(reader)).unwrap_or_default();
    let rules = 0..quotas.map_or(0, |quotas| quotas.rules.all().len());
    let number = |rule: usize| (rule + 1).to_string();

    let mut family = text.gauges(
        "kelson_prefix_quota_info",
        "1 for each rule of --quota-prefix-bytes, numbered from 1, with its prefix as the flag has it.",
    );
    for (rule, written) in quotas.iter().flat_map(|quotas| quotas.rules.all()).enumerate() {
        family.sample(&[("rule", &number(rule)), ("prefix", &written.pattern())], 1);
    }
    let mut family = text.gauges(
        "kelson_prefix_quota_used_ratio",
        "Used share of the limit in the fullest prefix of each rule of --quota-prefix-bytes.",
    );
    for rule in rules.clone() {
        let shares = usage.iter().filter(|prefix| prefix.rule == rule).map(PrefixUsage::share);
        family.sample(&[("rule", &number(rule))], shares.fold(0.0, f64::max));
    }
    let mut family = text.counters(
        "kelson_prefix_quota_refusals_total",
        "Writes that each rule of --quota-prefix-bytes has refused.",
    );
    for rule in rules {
        family.sample(&[("rule", &number(rule))], quotas.map_or(0, |quotas| quotas.refusals(rule)));
    }
}

/// Writes one series for each runaway. Its label names a type of Kubernetes objects, and never another
/// program's keys.
pub(super) fn write_runaways(text: &mut Text, runaways: &[Runaway]) {
    let mut family = text.gauges(
        "kelson_runaway_resource",
        "Kubernetes resources that fill the quota, and whose writes are therefore refused or slowed.",
    );
    let series = runaways.iter().map(|runaway| {
        let resource = if runaway.is_kubernetes { bounded(&runaway.resource) } else { "other".to_owned() };
        (resource, if runaway.is_refused { "refused" } else { "slowed" })
    });
    for (resource, writes) in series.collect::<BTreeSet<_>>() {
        family.sample(&[("resource", resource.as_str()), ("writes", writes)], 1);
    }
}
