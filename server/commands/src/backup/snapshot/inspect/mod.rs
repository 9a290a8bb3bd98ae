//! `kelson snapshot inspect`: shows what fills a snapshot, and in which forms Kubernetes has stored its
//! objects.
//!
//! No part of a value is printed except its form.

mod census;

use std::collections::BTreeSet;
use std::io::{self, Write};

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use clap::Args;
use kelson_shared::base::key_text::{bounded, escape};
use kelson_shared::status::units::bytes;
use serde_json::json;

use self::census::{Census, Group, NOT_ENCRYPTED};
use super::input::{CompleteInput, Input};
use crate::backup::kubernetes::keys::{EtcdPrefix, Root};
use crate::common::output::{CommandError, say};
use crate::common::values::{self, Format, KeyBytes};

/// Most characters to which the prefixes are padded. A longer prefix shifts only its own line.
const PREFIX_COLUMNS_MAX: usize = 64;

/// Most forms that are named if `--stored-as` finds no key.
const SUGGESTED_FORMS_MAX: usize = 20;

/// Show what fills a snapshot, and how Kubernetes has stored its objects.
///
/// For each resource of Kubernetes, print the number and size of its live keys, the size of its history, and
/// how many objects are stored in each API version or with each encryption key. Other keys are grouped by
/// their first two parts. No other part of a value is printed.
///
/// Compressed or piped input is unpacked in $TMPDIR.
///
/// The cluster no longer needs an encryption key or a version of a CRD once a new snapshot has no keys in
/// that form, but older backups still do. An encrypted object does not reveal its version, and KMS encryption
/// shows only its provider. CBOR and damaged objects count as unreadable.
#[derive(Args)]
pub struct Inspect {
    /// Only keys with this prefix. \xNN stands for any byte, and \\ for a backslash.
    #[arg(long, value_parser = values::key)]
    prefix: Option<KeyBytes>,
    /// List the live keys of this form instead, such as aescbc:v1:key1 or example.com/v1.
    #[arg(long, value_name = "FORM", value_parser = form)]
    stored_as: Option<String>,
    #[command(flatten)]
    root: EtcdPrefix,
    /// Output format. json has the keys in base64.
    #[arg(short, long, value_name = "FORMAT", default_value = "simple")]
    #[arg(value_parser = Format::among(&[Format::Simple, Format::Json]))]
    write_out: Format,
    #[command(flatten)]
    input: CompleteInput,
}

pub(super) fn run(arguments: &Inspect, output: &mut dyn Write) -> Result<(), CommandError> {
    let is_json = arguments.write_out == Format::Json;
    let prefix = arguments.prefix.as_deref().unwrap_or_default();
    let mut census = Census::new(Root::of(&arguments.root));
    Input::open_complete(&arguments.input)?.read_verified(|database, progress| {
        let mut changes = database.changes();
        while let Some(change) = changes.next_change()? {
            let kv = change.kv();
            if kv.key.starts_with(prefix) {
                census.add(&kv);
            }
            progress(changes.bytes_read());
        }
        Ok(())
    })?;
    Ok(match &arguments.stored_as {
        Some(form) => print_keys(&census, form, is_json, output),
        None if is_json => print_json(&census, output),
        None => print_table(&census, output),
    }?)
}

fn form(text: &str) -> Result<String, &'static str> {
    (!text.is_empty()).then(|| text.to_owned()).ok_or("expected a form, such as aescbc:v1:key1")
}

/// Lists the live keys of the form `wanted`, in order. An API version also selects its objects among
/// encrypted ones.
fn print_keys(census: &Census, wanted: &str, is_json: bool, output: &mut dyn Write) -> io::Result<()> {
    let is_wanted = |form: &str| form == wanted || form.strip_suffix(NOT_ENCRYPTED) == Some(wanted);
    let matching = census.live_keys().filter(|(_, form)| is_wanted(form));
    let mut keys: Vec<_> = matching.map(|(key, _)| key).collect();
    keys.sort_unstable();
    for key in &keys {
        match is_json {
            true => writeln!(output, "{}", json!({"key": BASE64_STANDARD.encode(key)}))?,
            false => writeln!(output, "{}", escape(key))?,
        }
    }
    output.flush()?;
    let mut note = format!("keys listed: {}", keys.len());
    // A misspelled form must not look like proof that an encryption key is unused.
    if keys.is_empty() {
        let forms: BTreeSet<_> = census.live_keys().map(|(_, form)| form).collect();
        let mut shown: Vec<_> = forms.iter().map(String::as_str).take(SUGGESTED_FORMS_MAX).collect();
        shown.extend((forms.len() > SUGGESTED_FORMS_MAX).then_some("..."));
        shown.extend(forms.is_empty().then_some("none"));
        note += &format!("; forms that exist: {}", shown.join("; "));
    }
    // Nor must an encrypted object look like proof that an API version is unused.
    let is_version = !wanted.contains(':') && !["unreadable", "other"].contains(&wanted);
    let unknown = census.count_of_unknown_version();
    if is_version && unknown > 0 {
        note += &format!("; encrypted or unreadable objects, which may have that version too: {unknown}");
    }
    say(&format!("{note}\n"));
    Ok(())
}

fn print_json(census: &Census, output: &mut dyn Write) -> io::Result<()> {
    // Written one group at a time, because there can be as many groups as keys.
    write!(output, r#"{{"prefixes":["#)?;
    for (index, group) in census.groups().iter().enumerate() {
        let object = json!({
            "prefix": escape(group.prefix), "keys": group.keys, "live_bytes": group.live_bytes,
            "history_bytes": group.history_bytes, "stored_as": group.forms,
        });
        write!(output, "{}{object}", if index == 0 { "" } else { "," })?;
    }
    let most = census.most_history().map(|(name, key)| {
        json!({"key": BASE64_STANDARD.encode(name), "revisions": key.revisions, "history_bytes": key.history_bytes})
    });
    writeln!(output, r#"],"most_history":{}}}"#, json!(most))
}

fn print_table(census: &Census, output: &mut dyn Write) -> io::Result<()> {
    let groups = census.groups();
    let name = |group: &Group<'_>| match group.prefix {
        [] => "(no slash)".to_owned(),
        prefix => bounded(prefix),
    };
    let widths = groups.iter().map(|group| name(group).len());
    let width = widths.fold("PREFIX".len(), usize::max).min(PREFIX_COLUMNS_MAX);
    let mut row = |[prefix, keys, live, history, forms]: [&str; 5]| {
        let line = format!("{prefix:width$}  {keys:>10}  {live:>10}  {history:>10}  {forms}");
        writeln!(output, "{}", line.trim_end())
    };
    row(["PREFIX", "KEYS", "LIVE", "HISTORY", "STORED AS"])?;
    for group in &groups {
        let mut forms: Vec<_> = group.forms.iter().collect();
        forms.sort_by_key(|(_, keys)| std::cmp::Reverse(**keys));
        let forms: Vec<_> =
            forms.iter().map(|(form, keys)| format!("{form} {}", with_commas(**keys))).collect();
        let live = bytes(group.live_bytes);
        let history = bytes(group.history_bytes);
        row([&name(group), &with_commas(group.keys), &live, &history, &forms.join("; ")])?;
    }
    if let Some((name, key)) = census.most_history() {
        let revisions = with_commas(key.revisions);
        let size = bytes(key.history_bytes);
        writeln!(output, "\nMost history: {}, {revisions} revisions, {size}", bounded(name))?;
    }
    Ok(())
}

/// Formats a number with a comma between its thousands.
fn with_commas(number: u64) -> String {
    match number {
        ..1000 => number.to_string(),
        _ => format!("{},{:03}", with_commas(number / 1000), number % 1000),
    }
}
