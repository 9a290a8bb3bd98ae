//! Chooses the rows of a table by prefix.

use std::cmp::Reverse;

use kelson_shared::base::key_text::{escape, readable};
use kelson_shared::status::report::{Breakdown, Row};
use kelson_storage::mvcc::index::prefixes::Usage;

/// Most rows that are replaced by their children. Each costs one more listing.
const EXPANSIONS_MAX: usize = 2;

/// Returns the `rows_max` heaviest parts of `prefix`. `list` returns the usage of a prefix and of its
/// children.
///
/// A row with 90% of the weight, such as Kubernetes' `/registry/`, tells an operator nothing. It is replaced
/// by its children if the heaviest of them is a prefix too, and if those that fit have 75% of its weight.
pub(super) fn breakdown(
    prefix: &[u8],
    rows_max: usize,
    weight: fn(&Usage) -> u64,
    list: impl Fn(&[u8]) -> (Usage, Vec<Usage>),
) -> Breakdown {
    let weight = |usage: &Usage| u128::from(weight(usage));
    let heaviest = |mut rows: Vec<Usage>| {
        rows.sort_by_key(|row| Reverse(weight(row)));
        rows.truncate(rows_max);
        rows
    };
    let (total, rows) = list(prefix);
    let mut rows = heaviest(rows);
    for _ in 0..EXPANSIONS_MAX {
        let is_dominant = |row: &&Usage| row.is_prefix && weight(row) * 100 >= weight(&total) * 90;
        let Some(top) = rows.first().filter(is_dominant) else {
            break;
        };
        let children = heaviest(list(&top.name).1);
        let is_covered = children.iter().map(weight).sum::<u128>() * 100 >= weight(top) * 75;
        if !is_covered || !children.first().is_some_and(|child| child.is_prefix) {
            break;
        }
        rows.splice(..1, children);
        rows = heaviest(rows);
    }
    let row = |usage: &Usage| Row {
        name: readable(&escape(&usage.name)),
        is_prefix: usage.is_prefix,
        count: usage.count,
        bytes: usage.bytes,
    };
    Breakdown {
        prefix: readable(&escape(prefix)),
        count: total.count,
        bytes: total.bytes,
        other_count: rows.iter().map(|row| row.count).fold(total.count, u64::saturating_sub),
        other_bytes: rows.iter().map(|row| row.bytes).fold(total.bytes, u64::saturating_sub),
        rows: rows.iter().map(row).collect(),
    }
}
