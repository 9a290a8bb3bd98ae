//! [`PrefixQuotas`]: a member's rules, its recent refusals, and how full the limited prefixes are.

use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use kelson_shared::base::key_text::bounded;
use kelson_shared::config::prefix_rules::{Limit, PrefixRules};
use kelson_storage::store::StoreReader;
use parking_lot::Mutex;
use tokio::time::Instant;

/// Number of prefixes whose last refusal is remembered.
const REFUSALS_MAX: usize = 32;
/// Time for which a refusal is remembered. It is also the least time between two log lines about one prefix.
const REFUSAL_MEMORY: Duration = Duration::from_secs(5 * 60);
/// Least time between two log lines about any prefixes, since a client can be refused below any number of
/// them.
const LOG_EVERY: Duration = Duration::from_secs(1);

/// Number of probes with which all wildcards together look for children that are nearly full. They take some
/// milliseconds. They can miss a child at 80% of its limit once all children together hold more than about
/// 6,000 times the limit, divided by the number of rules.
const PROBES_MAX: u64 = 8192;

/// A member's quotas by prefix.
pub(crate) struct PrefixQuotas {
    pub rules: PrefixRules,
    /// The number of refusals by each rule since the process started.
    refusal_counts: Vec<AtomicU64>,
    recent: Mutex<Recent>,
}

#[derive(Default)]
struct Recent {
    /// One for each prefix, oldest first.
    refusals: VecDeque<Refusal>,
    logged_at: Option<Instant>,
}

/// The last write that one prefix has refused.
#[derive(Clone)]
struct Refusal {
    rule: usize,
    prefix: Vec<u8>,
    growth_bytes: u64,
    at: Instant,
    logged_at: Option<Instant>,
}

/// How full one limited prefix is.
pub(crate) struct PrefixUsage {
    /// The rule's position in the flag, from 0.
    pub rule: usize,
    pub prefix: Vec<u8>,
    pub bytes: u64,
    pub limit_bytes: u64,
    /// Whether it has reached its limit, or still lacks room for a write that it has refused recently.
    pub is_full: bool,
}

impl PrefixUsage {
    /// Returns the used share of the limit, which can exceed 1.
    pub(crate) fn share(&self) -> f64 {
        self.bytes as f64 / self.limit_bytes as f64
    }
}

impl PrefixQuotas {
    pub(crate) fn new(rules: PrefixRules) -> Self {
        let refusal_counts = rules.all().iter().map(|_| AtomicU64::new(0)).collect();
        Self { rules, refusal_counts, recent: Mutex::default() }
    }

    /// Returns the number of writes that the rule at position `rule` has refused.
    pub(crate) fn refusals(&self, rule: usize) -> u64 {
        self.refusal_counts[rule].load(Ordering::Relaxed)
    }

    /// Counts a refused write that would have added `growth_bytes`, and logs it unless a similar line is
    /// recent.
    pub(super) fn record_refusal(&self, limit: Limit<'_>, growth_bytes: u64) {
        self.refusal_counts[limit.rule].fetch_add(1, Ordering::Relaxed);
        let (mut recent, now) = (self.recent.lock(), Instant::now());
        let position = recent
            .refusals
            .iter()
            .position(|known| (known.rule, &known.prefix[..]) == (limit.rule, limit.prefix));
        let mut logged_at = position.and_then(|position| recent.refusals.remove(position)?.logged_at);
        let has_passed = |since: Option<Instant>, pause| since.is_none_or(|since| now - since >= pause);
        if has_passed(logged_at, REFUSAL_MEMORY) && has_passed(recent.logged_at, LOG_EVERY) {
            tracing::warn!(
                prefix = bounded(limit.prefix),
                limit_bytes = limit.bytes,
                "prefix quota exceeded, refusing new keys"
            );
            (logged_at, recent.logged_at) = (Some(now), Some(now));
        }
        if recent.refusals.len() == REFUSALS_MAX {
            recent.refusals.pop_front();
        }
        recent.refusals.push_back(Refusal {
            rule: limit.rule,
            prefix: limit.prefix.to_vec(),
            growth_bytes,
            at: now,
            logged_at,
        });
    }

    /// Returns the usage of the limited prefixes, the fullest first.
    ///
    /// The index lists a wildcard's children at a bounded cost, and can miss those that are far from their
    /// limit. Those that have refused a write recently are always listed.
    pub(crate) fn usage(&self, reader: &StoreReader) -> Vec<PrefixUsage> {
        // Each prefix by its rule, with the growth of its last refused write.
        let mut prefixes = BTreeMap::new();
        for (position, rule) in self.rules.all().iter().enumerate() {
            if rule.is_wildcard {
                let (view, steps_max) = (reader.view(), PROBES_MAX / self.rules.all().len() as u64);
                let (_, mut children) = view.usage(&rule.prefix);
                // Three quarters of the limit, so that a child is found before it reaches the 80% at which
                // operators are warned.
                children.extend(view.large_children(
                    &rule.prefix,
                    rule.limit_bytes.unwrap_or(u64::MAX) / 4 * 3,
                    steps_max,
                ));
                prefixes.extend(children.into_iter().map(|child| ((position, child.name), 0)));
            } else {
                prefixes.insert((position, rule.prefix.clone()), 0);
            }
        }
        let refusals = self.recent.lock().refusals.clone();
        for refusal in refusals.into_iter().filter(|refusal| refusal.at.elapsed() < REFUSAL_MEMORY) {
            prefixes.insert((refusal.rule, refusal.prefix), refusal.growth_bytes);
        }
        let measure = |((rule, prefix), refused_bytes): ((usize, Vec<u8>), u64)| {
            let limit_bytes = self.rules.limit_of(rule, &prefix)?.bytes;
            let bytes = reader.prefix_bytes(&prefix);
            let is_full = bytes + refused_bytes.max(1) > limit_bytes;
            Some(PrefixUsage { rule, prefix, bytes, limit_bytes, is_full })
        };
        let mut usage: Vec<_> = prefixes.into_iter().filter_map(measure).collect();
        usage.sort_by(|one, other| {
            other.is_full.cmp(&one.is_full).then(other.share().total_cmp(&one.share()))
        });
        usage
    }
}
