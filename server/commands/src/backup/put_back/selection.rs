//! [`Selection`]: the keys that the flags of `history`, `put-back` and `undo` select.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use clap::Args;
use kelson_shared::base::key_text::escape;
use kelson_storage::etcd::{KeyFilter, Merge};
use kelson_storage::key_value::KeyValue;

use super::findings::abridged;
use super::plan::scratch_failed;
use super::provenance::identity_key;
use crate::backup::kubernetes::keys::{EtcdPrefix, Root, is_label};
use crate::backup::kubernetes::value::Form;
use crate::common::output::CommandError;
use crate::common::values::{self, KeyBytes, invalid};

/// The flags that select keys.
#[derive(Args)]
pub(crate) struct SelectionFlags {
    /// Select this key alone. It may be repeated. \xNN stands for any byte, and \\ for a backslash.
    #[arg(long, value_name = "KEY", value_parser = exact_key)]
    exact: Vec<KeyBytes>,
    /// Select all keys with this prefix instead, which is written like a key.
    #[arg(long, value_parser = values::key)]
    prefix: Vec<KeyBytes>,
    /// Select this Kubernetes namespace and its objects instead.
    #[arg(long, value_name = "NAME", value_parser = namespace)]
    namespace: Vec<String>,
    /// Select the CustomResourceDefinition named PLURAL.GROUP and its objects instead. It may be repeated.
    #[arg(long, value_name = "NAME")]
    crd: Vec<String>,
    #[command(flatten)]
    pub root: EtcdPrefix,
}

/// Some keys of a snapshot or an archive.
#[derive(Clone)]
pub(crate) enum Selection {
    Prefix(Vec<u8>),
    Exact(BTreeSet<Vec<u8>>),
    /// A namespace and its objects.
    Namespace {
        name: String,
        key: Vec<u8>,
    },
    Definitions(Vec<Definition>),
}

/// A CustomResourceDefinition and its objects.
#[derive(Clone)]
pub(crate) struct Definition {
    name: String,
    key: Vec<u8>,
    /// The prefix of its objects.
    objects: Vec<u8>,
}

impl Selection {
    pub(super) fn of(flags: &SelectionFlags, root: &Root) -> Result<Self, CommandError> {
        // If the last value won, the user would take the others for restored.
        let repeated = |flag| {
            Err(CommandError::Syntax(format!("{flag} cannot be repeated; run the command once for each")))
        };
        match (&flags.prefix[..], &flags.namespace[..], &flags.exact[..], &flags.crd[..]) {
            (_, [_, _, ..], ..) => repeated("--namespace"),
            ([_, _, ..], ..) => repeated("--prefix"),
            ([prefix], [], [], []) if !prefix.is_empty() => Ok(Self::Prefix(prefix.clone())),
            ([], [name], [], []) => {
                Ok(Self::Namespace { name: name.clone(), key: root.namespace_key(name.as_bytes()) })
            }
            ([], [], keys @ [_, ..], []) => Ok(Self::Exact(keys.iter().cloned().collect())),
            ([], [], [], names @ [_, ..]) => names
                .iter()
                .map(|name| Definition::named(name, root))
                .collect::<Result<_, _>>()
                .map(Self::Definitions),
            _ => Err(CommandError::syntax(
                "give exactly one of --exact, --namespace, --crd, and a --prefix that is not empty",
            )),
        }
    }

    /// As [`Selection::of`], but selects all keys if none of the flags is given.
    pub(super) fn or_all(flags: &SelectionFlags, root: &Root) -> Result<Self, CommandError> {
        match (&flags.prefix[..], &flags.namespace[..], &flags.exact[..], &flags.crd[..]) {
            ([], [], [], []) => Ok(Self::Prefix(Vec::new())),
            _ => Self::of(flags, root),
        }
    }

    /// As [`Selection::or_all`], for a command that changes nothing. An empty prefix is no risk there.
    pub(crate) fn for_reading(flags: &SelectionFlags, root: &Root) -> Result<Self, CommandError> {
        match (&flags.prefix[..], &flags.namespace[..], &flags.exact[..], &flags.crd[..]) {
            ([prefix], [], [], []) => Ok(Self::Prefix(prefix.clone())),
            _ => Self::or_all(flags, root),
        }
    }

    pub(crate) fn has(&self, root: &Root, key: &[u8]) -> bool {
        match self {
            Self::Prefix(prefix) => key.starts_with(prefix),
            Self::Exact(keys) => keys.contains(key),
            Self::Namespace { name, key: own } => {
                key == own || root.namespace_of(key) == Some(name.as_bytes())
            }
            Self::Definitions(definitions) => definitions
                .iter()
                .any(|definition| key == definition.key || key.starts_with(&definition.objects)),
        }
    }

    /// Returns the filter for the selected keys, and for the others that the checks read from the backup.
    pub(super) fn filter(&self, root: &Root) -> KeyFilter {
        let selection = self.clone();
        let root = root.clone();
        let identity_key = identity_key(&root);
        Arc::new(move |key, _| {
            selection.has(&root, key)
                || key == identity_key
                || selection.left_out_prefix(&root, key).is_some()
        })
    }

    /// Returns `key` without its name, if it lies outside `root` and looks like an object of the selected
    /// namespace.
    fn left_out_prefix<'a>(&self, root: &Root, key: &'a [u8]) -> Option<&'a [u8]> {
        let Self::Namespace { name, .. } = self else {
            return None;
        };
        let prefix = &key[..=key.iter().rposition(|byte| *byte == b'/')?];
        let resource = prefix.strip_suffix(b"/")?.strip_suffix(name.as_bytes())?;
        (resource.ends_with(b"/") && !root.contains(key)).then_some(prefix)
    }

    /// Returns a warning for each prefix outside `root` under which `merge` has objects of the selected
    /// namespace. They are another API server's, which may belong to another cluster.
    pub(super) fn left_out_of(&self, merge: &Merge, root: &Root) -> Result<Vec<String>, CommandError> {
        if !matches!(self, Self::Namespace { .. }) {
            return Ok(Vec::new());
        }
        let mut counts = BTreeMap::<_, usize>::new();
        for record in merge.records() {
            let record = record.map_err(scratch_failed)?;
            let kv = KeyValue::decode(&record).unwrap_or_default();
            if let Some(prefix) = self.left_out_prefix(root, kv.key)
                && kv.lease == 0
                && Form::of(kv.value) != Form::Other
            {
                *counts.entry(escape(prefix)).or_default() += 1;
            }
        }
        let warning = |(prefix, count)| {
            format!(
                "objects under {prefix} that --namespace leaves out: {count}; if they are this cluster's, put them back with that \
                 --prefix and their own --etcd-prefix"
            )
        };
        Ok(abridged(counts.into_iter().map(warning).collect(), "prefixes that are left out"))
    }

    /// Returns the number of keys in `merge` that `prefix`, which is this selection's, selects.
    fn count_in(prefix: &[u8], merge: &Merge, root: &Root) -> Result<usize, CommandError> {
        let key = identity_key(root);
        let has_extra_key = !key.starts_with(prefix) && merge.get(&key).map_err(scratch_failed)?.is_some();
        Ok(merge.key_count() - usize::from(has_extra_key))
    }

    /// Returns the first thing that the flags name and `merge` lacks.
    pub(super) fn missing_in(&self, merge: &Merge, root: &Root) -> Result<Option<String>, CommandError> {
        let required = match self {
            Self::Prefix(prefix) => {
                let is_empty = Self::count_in(prefix, merge, root)? == 0;
                return Ok(is_empty.then(|| "any key with that prefix".to_owned()));
            }
            Self::Exact(keys) => {
                keys.iter().map(|key| (key, format!("the key {}", escape(key)))).collect::<Vec<_>>()
            }
            Self::Namespace { key, .. } => {
                vec![(key, format!("that namespace under {}", escape(root.prefix())))]
            }
            Self::Definitions(definitions) => {
                definitions.iter().map(|crd| (&crd.key, format!("the CRD {}", crd.name))).collect::<Vec<_>>()
            }
        };
        for (key, description) in required {
            if merge.get(key).map_err(scratch_failed)?.is_none() {
                return Ok(Some(description));
            }
        }
        Ok(None)
    }

    /// Returns a warning if the prefix is a whole key of `merge` and selects others too, as `app` selects
    /// `app-2`.
    pub(super) fn neighbors_in(&self, merge: &Merge, root: &Root) -> Result<Option<String>, CommandError> {
        let Self::Prefix(prefix) = self else {
            return Ok(None);
        };
        let others = Self::count_in(prefix, merge, root)?.saturating_sub(1);
        if others == 0 || prefix.ends_with(b"/") {
            return Ok(None);
        }
        Ok(merge.get(prefix).map_err(scratch_failed)?.map(|_| {
            let key = escape(prefix);
            format!("--prefix selects {key} and {others} more; --exact selects only that key")
        }))
    }
}

impl Definition {
    fn named(name: &str, root: &Root) -> Result<Self, CommandError> {
        // Kubernetes requires a dot in the group of a CRD.
        let is_valid = |(_, group): &(&str, &str)| group.contains('.') && name.split('.').all(is_label);
        let Some((plural, group)) = name.split_once('.').filter(is_valid) else {
            return Err(invalid("--crd", name, "expected PLURAL.GROUP, such as widgets.example.com"));
        };
        Ok(Self {
            name: name.to_owned(),
            key: root.definition_key(plural.as_bytes(), group.as_bytes()),
            objects: root.custom_resource(plural.as_bytes(), group.as_bytes()),
        })
    }
}

fn exact_key(text: &str) -> Result<KeyBytes, &'static str> {
    if text.is_empty() { Err("a key cannot be empty") } else { values::key(text) }
}

fn namespace(name: &str) -> Result<String, &'static str> {
    is_label(name).then(|| name.to_owned()).ok_or("it is not the name of a namespace")
}
