//! [`Record`]: the file in which each machine keeps the values that all members have been given. No I/O.
//!
//! `docs/internals/formats.md` specifies its lines. A line has a hash in place of its value, because the
//! value may be another member's secret.

use std::collections::{BTreeMap, BTreeSet};

use aws_lc_rs::hmac;
use kelson_shared::base::escape::hex;

use super::item::{Item, Value};

/// Most lines for one item of one member. A value that only older lines have counts as new again.
const LINES_MAX: usize = 200;

/// What a line says about its value.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Mark {
    /// The machine had the value when its member's lines began, so the earlier values are unknown.
    Found,
    Sent,
    Deployed,
    /// Other members run with the value, while this one was down.
    Missed,
    /// A change with the value has broken a member, and was rolled back.
    Failed,
}

const MARKS: [(Mark, &str); 5] = [
    (Mark::Found, "found"),
    (Mark::Sent, "sent"),
    (Mark::Deployed, "deployed"),
    (Mark::Missed, "missed"),
    (Mark::Failed, "failed"),
];

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Line {
    serial: u64,
    mark: Mark,
    /// The random key of `hash`.
    key: String,
    hash: String,
}

impl Line {
    fn has(&self, value: &Value) -> bool {
        self.hash == hash(&self.key, value)
    }

    fn is_deployment(&self) -> bool {
        matches!(self.mark, Mark::Found | Mark::Deployed | Mark::Missed)
    }
}

fn hash(key: &str, value: &Value) -> String {
    let text = value.as_ref().map(|value| format!("={value}")).unwrap_or_default();
    let tag = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, key.as_bytes()), text.as_bytes());
    hex(&tag.as_ref()[..16])
}

/// What the record knows about one value of a member's item. A new value has none of these properties.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Standing {
    /// The value is the newest that was deployed.
    pub is_current: bool,
    /// Another value was deployed after this one.
    pub is_superseded: bool,
    /// The value has failed, and was not deployed since.
    pub has_failed: bool,
    /// The value was sent to the member's machine at some time.
    pub was_sent: bool,
}

impl Standing {
    /// Whether a successful deployment of the value would add nothing to the record.
    pub(super) fn is_settled(self) -> bool {
        self.is_current && !self.has_failed
    }
}

/// The union of the machines' files.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Record {
    /// The lines of each member's items, the oldest first.
    members: BTreeMap<String, BTreeMap<Item, BTreeSet<Line>>>,
    /// The serial number of each member's last removal, which ends its earlier lines.
    removals: BTreeMap<String, u64>,
    /// The digest of the key, and the serial number, of each peer certificate that a machine has had.
    pub certificates: BTreeSet<(String, String)>,
    /// The lines of a later release.
    unknown: BTreeSet<String>,
    last_serial: u64,
}

impl Record {
    /// Adds the lines of a machine's file.
    pub(super) fn merge(&mut self, text: &str) {
        for line in text.lines().filter(|line| !line.is_empty()) {
            if self.add(line).is_none() {
                self.unknown.insert(line.to_owned());
            }
        }
        self.trim();
    }

    fn add(&mut self, text: &str) -> Option<()> {
        let words: Vec<_> = text.splitn(7, ' ').collect();
        if let ["certificate", key, serial] = words[..] {
            self.certificates.insert((key.to_owned(), serial.to_owned()));
            return Some(());
        }
        let serial = u64::from(words[0].parse::<u32>().ok()?);
        match words[1..] {
            ["removed", member] => {
                let removal = self.removals.entry(member.to_owned()).or_default();
                *removal = serial.max(*removal);
            }
            [mark, member, key, hash, kind, name] => {
                let (mark, _) = MARKS.into_iter().find(|(_, word)| *word == mark)?;
                let item = match kind {
                    "variable" => Item::Variable(name.to_owned()),
                    "file" => Item::File(name.to_owned()),
                    _ => return None,
                };
                let line = Line { serial, mark, key: key.to_owned(), hash: hash.to_owned() };
                self.insert(member, item, line);
            }
            _ => return None,
        }
        self.last_serial = self.last_serial.max(serial);
        Some(())
    }

    fn insert(&mut self, member: &str, item: Item, line: Line) {
        let items = self.members.entry(member.to_owned()).or_default();
        let lines = items.entry(item).or_default();
        lines.insert(line);
        if lines.len() > LINES_MAX {
            // Repeated attempts with a bad value must not displace the current one.
            let current = lines.iter().rfind(|line| line.is_deployment());
            let oldest = lines.iter().find(|line| Some(*line) != current).cloned();
            lines.retain(|line| Some(line) != oldest.as_ref());
        }
    }

    fn trim(&mut self) {
        for (member, removal) in &self.removals {
            if let Some(items) = self.members.get_mut(member) {
                items.values_mut().for_each(|lines| lines.retain(|line| line.serial > *removal));
                items.retain(|_, lines| !lines.is_empty());
            }
        }
        self.members.retain(|_, items| !items.is_empty());
    }

    /// Returns the contents of the file.
    pub(super) fn text(&self) -> String {
        let mut numbered = Vec::new();
        for (member, items) in &self.members {
            for (item, lines) in items {
                let kind = if matches!(item, Item::File(_)) { "file" } else { "variable" };
                numbered.extend(lines.iter().map(|Line { serial, mark, key, hash }| {
                    let (_, mark) = MARKS[*mark as usize];
                    (*serial, format!("{mark} {member} {key} {hash} {kind} {item}"))
                }));
            }
        }
        numbered
            .extend((self.removals.iter()).map(|(member, serial)| (*serial, format!("removed {member}"))));
        numbered.sort();
        let numbered = numbered.iter().map(|(serial, text)| format!("{serial} {text}\n"));
        let certificates =
            (self.certificates.iter()).map(|(key, serial)| format!("certificate {key} {serial}\n"));
        let unknown = self.unknown.iter().map(|line| format!("{line}\n"));
        numbered.chain(certificates).chain(unknown).collect()
    }

    /// Appends a line.
    pub(super) fn push(&mut self, mark: Mark, member: &str, item: &Item, value: &Value) {
        self.last_serial += 1;
        let key = hex(&rand::random::<[u8; 8]>());
        let line = Line { serial: self.last_serial, mark, hash: hash(&key, value), key };
        self.insert(member, item.clone(), line);
    }

    /// Records that `member` has these new values, or has missed them.
    pub(super) fn deploy(&mut self, mark: Mark, member: &str, values: &[(Item, Value)]) {
        // A variable without a line was absent, and that absence is superseded now.
        let was_absent = |(item, value): &&(Item, Value)| {
            value.is_some()
                && self.standing(member, item, &None).is_current
                && !self.lines(member, item).any(Line::is_deployment)
        };
        let formerly_absent: Vec<_> = values.iter().filter(was_absent).collect();
        for (item, _) in formerly_absent {
            self.push(Mark::Deployed, member, item, &None);
        }
        for (item, value) in values {
            self.push(mark, member, item, value);
        }
    }

    /// Ends the lines of `member`.
    pub(super) fn remove(&mut self, member: &str) {
        if self.members.remove(member).is_some() {
            self.last_serial += 1;
            self.removals.insert(member.to_owned(), self.last_serial);
        }
    }

    fn lines(&self, member: &str, item: &Item) -> impl DoubleEndedIterator<Item = &Line> + Clone + use<'_> {
        let lines = self.members.get(member).and_then(|items| items.get(item));
        lines.into_iter().flatten()
    }

    pub(super) fn has_member(&self, member: &str) -> bool {
        self.members.contains_key(member)
    }

    pub(super) fn has_item(&self, member: &str, item: &Item) -> bool {
        self.lines(member, item).next().is_some()
    }

    /// Returns the items of all members.
    pub(super) fn items(&self) -> impl Iterator<Item = &Item> {
        self.members.values().flat_map(BTreeMap::keys)
    }

    /// Whether the cluster is older than the record, so that a value without a line may be an old one.
    pub(super) fn is_partial(&self) -> bool {
        self.members.values().flat_map(BTreeMap::values).flatten().any(|line| line.mark == Mark::Found)
    }

    /// Whether the record has every value that the member's `item` has had, beginning with its absence.
    pub(super) fn has_all_values(&self, member: &str, item: &Item) -> bool {
        let first = self.lines(member, item).find(|line| line.is_deployment());
        first.is_some_and(|line| line.has(&None)) && !self.is_partial()
    }

    /// Whether the member's machine has had the current value, so that any other there is a later edit.
    pub(super) fn has_arrived(&self, member: &str, item: &Item) -> bool {
        let current = self.lines(member, item).rfind(|line| line.is_deployment());
        current.is_some_and(|line| line.mark != Mark::Missed)
    }

    /// Whether `value` was sent, and has had no outcome yet.
    pub(super) fn is_pending(&self, member: &str, item: &Item, value: &Value) -> bool {
        let newest = self.lines(member, item).next_back();
        newest.is_some_and(|line| line.mark == Mark::Sent && line.has(value))
    }

    pub(super) fn standing(&self, member: &str, item: &Item, value: &Value) -> Standing {
        let lines = self.lines(member, item);
        let own: Vec<_> = lines.clone().filter(|line| line.has(value)).collect();
        let has_been_deployed = || {
            let mut lines = self.members.get(member).into_iter().flat_map(BTreeMap::values).flatten();
            lines.any(Line::is_deployment)
        };
        let is_current = match lines.rev().find(|line| line.is_deployment()) {
            Some(current) => current.has(value),
            None => value.is_none() && matches!(item, Item::Variable(_)) && has_been_deployed(),
        };
        let outcome = own.iter().rfind(|line| line.mark != Mark::Sent);
        Standing {
            is_current,
            is_superseded: !is_current && own.iter().any(|line| line.is_deployment()),
            has_failed: outcome.is_some_and(|line| line.mark == Mark::Failed),
            was_sent: own.iter().any(|line| line.mark == Mark::Sent),
        }
    }
}
