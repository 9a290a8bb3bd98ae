//! Chooses the rows of a table by prefix.

use kelson_shared::base::key_text::{escape, readable};
use kelson_shared::status::report::{Breakdown, Row};
use kelson_shared::status::units::share;
use kelson_storage::mvcc::index::prefixes::Usage;

/// Most rows that are replaced by their children. Each costs one more listing.
const EXPANSIONS_MAX: usize = 2;

/// What makes a row heavy.
#[derive(Clone, Copy)]
pub(super) enum Weight {
    Bytes,
    Count,
    /// Whichever of the two has the larger share, so that neither a few long lists nor one hot key can hide.
    Either,
}

impl Weight {
    /// Returns the share of `row` in `total`.
    fn of(self, row: &Usage, total: &Usage) -> f64 {
        match self {
            Self::Bytes => share(row.bytes, total.bytes),
            Self::Count => share(row.count, total.count),
            Self::Either => Self::Bytes.of(row, total).max(Self::Count.of(row, total)),
        }
    }
}

/// Returns the `rows_max` heaviest parts of `prefix`. `list` returns the usage of a prefix and of its
/// children.
///
/// A row with 90% of the weight, such as Kubernetes' `/registry/`, tells an operator nothing. It is replaced
/// by its children if the heaviest of them is a prefix too, and if those that fit have 75% of its weight.
pub(super) fn breakdown(
    prefix: &[u8],
    rows_max: usize,
    weight: Weight,
    list: impl Fn(&[u8]) -> (Usage, Vec<Usage>),
) -> Breakdown {
    let (total, rows) = list(prefix);
    let weight = |row: &Usage| weight.of(row, &total);
    let heaviest = |mut rows: Vec<Usage>| {
        rows.sort_by(|one, other| weight(other).total_cmp(&weight(one)));
        rows.truncate(rows_max);
        rows
    };
    let mut rows = heaviest(rows);
    for _ in 0..EXPANSIONS_MAX {
        let mut dominant = rows.iter().enumerate().filter(|(_, row)| row.is_prefix && weight(row) >= 0.9);
        let expansion = dominant.find_map(|(at, row)| {
            let children = heaviest(list(&row.name).1);
            let is_covered = children.iter().map(weight).sum::<f64>() >= 0.75 * weight(row);
            (is_covered && children.first()?.is_prefix).then_some((at, children))
        });
        let Some((at, children)) = expansion else {
            break;
        };
        rows.splice(at..=at, children);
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
