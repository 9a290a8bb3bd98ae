//! [`Summary`]: counts changes by their kind, by their author, and by the prefix or resource of their keys.

use std::collections::HashMap;
use std::fmt::Write as _;

use kelson_shared::base::key_text::bounded;
use kelson_storage::key_value::KeyValue;
use serde_json::{Map, Value, json};

use super::authors::Authors;
use super::kubernetes::keys::{Root, after_part};

/// The kinds of change in a history, in the order of their columns.
pub(crate) const CHANGE_KINDS: &[&str] = &["CREATE", "UPDATE", "DELETE"];

/// Most authors, and most prefixes, that are counted separately.
const NAMES_MAX: usize = 10_000;

/// Most rows that are printed. A Kubernetes cluster changes some 30 resources in an hour, and a rare change
/// is the one that people look for.
const AUTHOR_ROWS_MAX: usize = 10;
const PREFIX_ROWS_MAX: usize = 50;

/// Returns the kind of the change that has `kv` as its result.
pub(crate) fn kind_of(kv: &KeyValue<'_>) -> &'static str {
    match kv.version {
        0 => "DELETE",
        1 => "CREATE",
        _ => "UPDATE",
    }
}

/// Returns the prefix under which `key` is counted: that of its resource, or else its first two parts.
pub(crate) fn prefix_of<'a>(root: &Root, key: &'a [u8]) -> &'a [u8] {
    if root.contains(key) {
        return root.resource_of(key);
    }
    let start = usize::from(key.starts_with(b"/"));
    &key[..after_part(key, after_part(key, start))]
}

/// One number for each kind.
type Counts = Vec<u64>;

/// The counts of some names, and of all that came after [`NAMES_MAX`].
#[derive(Default)]
struct Table {
    named: HashMap<Vec<u8>, Counts>,
    rest: Counts,
}

pub(crate) struct Summary {
    root: Root,
    kinds: &'static [&'static str],
    total: Counts,
    authors: Table,
    prefixes: Table,
}

impl Summary {
    pub(crate) fn new(root: &Root, kinds: &'static [&'static str]) -> Self {
        Self {
            root: root.clone(),
            kinds,
            total: Counts::new(),
            authors: Table::default(),
            prefixes: Table::default(),
        }
    }

    /// Counts a change of `key`. `kind` is one of the summary's.
    pub(crate) fn add(&mut self, kind: &str, key: &[u8], author: Option<&str>) {
        let column = self.kinds.iter().position(|known| *known == kind).expect("the kind has a column");
        increase(&mut self.total, column, 1);
        self.prefixes.add(prefix_of(&self.root, key), column);
        if let Some(author) = author {
            self.authors.add(Authors::shown(author).as_bytes(), column);
        }
    }

    pub(crate) fn total(&self) -> u64 {
        self.total.iter().sum()
    }

    /// Returns the lines of a table, which has a column for each kind that has occurred.
    pub(crate) fn text(&self) -> String {
        let columns: Vec<_> = (0..self.total.len()).filter(|column| self.total[*column] > 0).collect();
        if columns.is_empty() {
            return String::new();
        }
        let mut text = String::new();
        let mut write_row = |cell: &dyn Fn(usize) -> String, label: &str| {
            let cells = columns.iter().map(|column| format!("{:>10}", cell(*column)));
            writeln!(text, "{}{label}", cells.collect::<String>()).expect("a String takes everything");
        };
        write_row(&|column| self.kinds[column].to_uppercase(), "");
        let mut write_counts = |counts: &Counts, label: String| {
            write_row(&|column| counts.get(column).unwrap_or(&0).to_string(), &format!("  {label}"));
        };
        write_counts(&self.total, "in all".to_owned());
        for (name, counts) in self.authors.rows(AUTHOR_ROWS_MAX) {
            write_counts(&counts, format!("by {}", name.map_or("other users".to_owned(), bounded)));
        }
        for (prefix, counts) in self.prefixes.rows(PREFIX_ROWS_MAX) {
            let label = match (prefix, prefix.and_then(|prefix| self.root.resource_name(prefix))) {
                (None, _) => "under other prefixes".to_owned(),
                (Some([]), _) => "without a prefix".to_owned(),
                (Some(prefix), None) => format!("under {}", bounded(prefix)),
                (Some(prefix), Some(resource)) => format!("under {} ({resource})", bounded(prefix)),
            };
            write_counts(&counts, label);
        }
        text
    }

    /// Returns all counts. The name of those beyond [`NAMES_MAX`] is `null`.
    pub(crate) fn json(&self) -> Value {
        let counts = |counts: &Counts| {
            let kinds = self.kinds.iter().enumerate();
            kinds
                .map(|(column, kind)| ((*kind).to_owned(), json!(counts.get(column).unwrap_or(&0))))
                .collect::<Map<_, _>>()
        };
        let authors = self.authors.rows(NAMES_MAX).into_iter();
        let authors = authors
            .map(|(name, row)| json!({"user": name.map(String::from_utf8_lossy), "counts": counts(&row)}));
        let prefixes = self.prefixes.rows(NAMES_MAX).into_iter().map(|(prefix, row)| {
            let resource = prefix.and_then(|prefix| self.root.resource_name(prefix));
            json!({"prefix": prefix.map(bounded), "resource": resource, "counts": counts(&row)})
        });
        json!({"counts": counts(&self.total), "users": authors.collect::<Value>(), "prefixes": prefixes.collect::<Value>()})
    }
}

impl Table {
    fn add(&mut self, name: &[u8], column: usize) {
        if !self.named.contains_key(name) && self.named.len() < NAMES_MAX {
            self.named.insert(name.to_vec(), Counts::new());
        }
        increase(self.named.get_mut(name).unwrap_or(&mut self.rest), column, 1);
    }

    /// Returns the names with the most changes, and then the sum of the others, without a name.
    fn rows(&self, rows_max: usize) -> Vec<(Option<&[u8]>, Counts)> {
        let mut rows: Vec<_> =
            self.named.iter().map(|(name, counts)| (Some(&name[..]), counts.clone())).collect();
        rows.sort_by_cached_key(|(name, counts)| (std::cmp::Reverse(counts.iter().sum::<u64>()), *name));
        let mut rest = self.rest.clone();
        for (_, counts) in rows.split_off(rows_max.min(rows.len())) {
            counts.iter().enumerate().for_each(|(column, count)| increase(&mut rest, column, *count));
        }
        rows.extend((!rest.is_empty()).then_some((None, rest)));
        rows
    }
}

fn increase(counts: &mut Counts, column: usize, amount: u64) {
    counts.resize(counts.len().max(column + 1), 0);
    counts[column] += amount;
}

#[cfg(test)]
mod tests {
    use super::*;

    fn summary() -> Summary {
        Summary::new(&Root::new(b"/registry".to_vec()), CHANGE_KINDS)
    }

    #[test]
    fn each_author_and_each_resource_has_one_line() {
        let mut summary = summary();
        assert_eq!(summary.text(), "");
        for namespace in ["a", "b"] {
            summary.add("CREATE", format!("/registry/events/{namespace}/e").as_bytes(), Some("api"));
        }
        summary.add("DELETE", b"/jobs/queue/1/2", Some("\x1b"));
        summary.add("DELETE", b"key", Some(""));
        let expected = [
            "    CREATE    DELETE",
            "         2         2  in all",
            "         2         0  by api",
            r"         0         1  by \x1b",
            "         0         1  by -",
            "         2         0  under /registry/events/ (events)",
            "         0         1  without a prefix",
            "         0         1  under /jobs/queue/",
        ];
        assert_eq!(summary.text().lines().collect::<Vec<_>>(), expected);
    }

    #[test]
    fn any_number_of_prefixes_fits_a_screen_and_no_change_is_lost() {
        let mut summary = summary();
        (0..NAMES_MAX + 5).for_each(|number| summary.add("UPDATE", format!("{number}/key").as_bytes(), None));
        let text = summary.text();
        assert!(
            text.ends_with(&format!(" {}  under other prefixes\n", NAMES_MAX + 5 - PREFIX_ROWS_MAX)),
            "{text}"
        );
        assert_eq!(summary.json()["prefixes"][NAMES_MAX]["counts"]["UPDATE"], 5);
    }
}
