//! [`Census`]: the size and the form of each key of a snapshot. It keeps no value.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::rc::Rc;

use kelson_shared::base::key_text::bounded;
use kelson_storage::key_value::KeyValue;

use crate::backup::kubernetes::keys::{Root, after_part};
use crate::backup::kubernetes::value::Form;

/// Most forms that keys share. A key with a further form has a copy of its own, which is freed with the key's
/// next change. So a history in which every value has another form does not fill the memory.
const SHARED_FORMS_MAX: usize = 4096;

/// What follows the API version of a plain object in a group that also has encrypted ones.
pub(super) const NOT_ENCRYPTED: &str = ", not encrypted";

/// The keys of a history, up to the last change that was added.
pub(super) struct Census {
    root: Root,
    keys: HashMap<Box<[u8]>, Key>,
    forms: HashSet<Rc<StoredAs>>,
}

/// One key. A size counts the key and the value of each revision.
#[derive(Default)]
pub(super) struct Key {
    /// The form of its newest value; `None` if it is deleted.
    form: Option<Rc<StoredAs>>,
    live_bytes: u64,
    /// The size of its earlier values and of its deletions, which a compaction would discard.
    pub history_bytes: u64,
    /// The number of its changes, including the newest.
    pub revisions: u64,
}

/// A [`Form`] with its bounded and escaped text.
#[derive(PartialEq, Eq, Hash)]
enum StoredAs {
    Plain(String),
    Encrypted(String),
    Unreadable,
    Other,
}

/// The keys of one resource of Kubernetes, or the other keys that share their first two parts.
#[derive(Default)]
pub(super) struct Group<'a> {
    pub prefix: &'a [u8],
    /// The number of live keys.
    pub keys: u64,
    pub live_bytes: u64,
    pub history_bytes: u64,
    /// The number of live keys of each form.
    pub forms: BTreeMap<String, u64>,
}

impl Census {
    pub(super) fn new(root: Root) -> Self {
        Self { root, keys: HashMap::new(), forms: HashSet::new() }
    }

    /// Adds the next change of the history.
    pub(super) fn add(&mut self, kv: &KeyValue<'_>) {
        let form = (kv.version != 0).then(|| self.shared(StoredAs::of(kv.value)));
        let bytes = (kv.key.len() + kv.value.len()) as u64;
        let key = match self.keys.get_mut(kv.key) {
            Some(key) => key,
            None => self.keys.entry(kv.key.into()).or_default(),
        };
        key.revisions += 1;
        key.history_bytes += std::mem::take(&mut key.live_bytes);
        match form {
            Some(_) => key.live_bytes = bytes,
            None => key.history_bytes += bytes,
        }
        key.form = form;
    }

    /// Returns the groups, the largest first.
    pub(super) fn groups(&self) -> Vec<Group<'_>> {
        let mut groups = HashMap::<&[u8], Group<'_>>::new();
        for (name, key) in &self.keys {
            let prefix = self.prefix_of(name);
            let group = groups.entry(prefix).or_default();
            group.prefix = prefix;
            group.live_bytes += key.live_bytes;
            group.history_bytes += key.history_bytes;
        }
        for (name, form) in self.live_keys() {
            let group = groups.entry(self.prefix_of(name)).or_default();
            group.keys += 1;
            *group.forms.entry(form).or_default() += 1;
        }
        let mut groups: Vec<_> = groups.into_values().collect();
        groups.sort_unstable_by_key(|group| {
            (std::cmp::Reverse(group.live_bytes + group.history_bytes), group.prefix)
        });
        groups
    }

    /// Returns the key with the largest history, or `None` if no key has a history.
    pub(super) fn most_history(&self) -> Option<(&[u8], &Key)> {
        let keys = self.keys.iter().map(|(name, key)| (&**name, key));
        let with_history = keys.filter(|(_, key)| key.history_bytes > 0);
        with_history.max_by_key(|(name, key)| (key.history_bytes, std::cmp::Reverse(*name)))
    }

    /// Returns each live key with the text of its form, in no order. A plain object among encrypted ones is
    /// marked with [`NOT_ENCRYPTED`].
    pub(super) fn live_keys(&self) -> impl Iterator<Item = (&[u8], String)> {
        let live = || self.keys.iter().filter_map(|(name, key)| Some((&**name, key.form.as_deref()?)));
        let encrypted = live().filter(|(_, form)| matches!(form, StoredAs::Encrypted(_)));
        let encrypted_groups: HashSet<_> = encrypted.map(|(name, _)| self.prefix_of(name)).collect();
        live().map(move |(name, form)| {
            let text = match form {
                StoredAs::Plain(version) if encrypted_groups.contains(self.prefix_of(name)) => {
                    format!("{version}{NOT_ENCRYPTED}")
                }
                StoredAs::Plain(text) | StoredAs::Encrypted(text) => text.clone(),
                StoredAs::Unreadable => "unreadable".to_owned(),
                StoredAs::Other => "other".to_owned(),
            };
            (name, text)
        })
    }

    /// Returns the number of live objects whose API version cannot be read.
    pub(super) fn count_of_unknown_version(&self) -> usize {
        let forms = self.keys.values().filter_map(|key| key.form.as_deref());
        forms.filter(|form| matches!(form, StoredAs::Encrypted(_) | StoredAs::Unreadable)).count()
    }

    /// Returns the prefix of the group of `key`. It never includes the last part of a key, so `/app/a` is in
    /// `/app/`.
    fn prefix_of<'a>(&self, key: &'a [u8]) -> &'a [u8] {
        if self.root.contains(key) {
            return self.root.resource_of(key);
        }
        let start = usize::from(key.starts_with(b"/"));
        &key[..after_part(key, after_part(key, start))]
    }

    fn shared(&mut self, form: StoredAs) -> Rc<StoredAs> {
        if let Some(known) = self.forms.get(&form) {
            return Rc::clone(known);
        }
        let form = Rc::new(form);
        if self.forms.len() < SHARED_FORMS_MAX {
            self.forms.insert(Rc::clone(&form));
        }
        form
    }
}

impl StoredAs {
    fn of(value: &[u8]) -> Self {
        match Form::of(value) {
            Form::Plain(version) => Self::Plain(bounded(version)),
            Form::Encrypted(key_name) => Self::Encrypted(bounded(key_name)),
            Form::Unreadable => Self::Unreadable,
            Form::Other => Self::Other,
        }
    }
}
