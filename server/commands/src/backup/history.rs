//! What `archive history` and `snapshot history` share: their flags, and how they print a change.

use std::io::{self, Write};
use std::ops::RangeInclusive;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use clap::Args;
use kelson_archive::{name, time};
use kelson_shared::base::escape::json_for_terminal;
use kelson_shared::base::key_text::{bounded, escape};
use kelson_shared::config::flags::quantity;
use kelson_storage::key_value::KeyValue;
use serde_json::{Value, json};

use super::authors::Authors;
use super::diff;
use super::kubernetes::keys::Root;
use super::kubernetes::object::{Object, Secrecy};
use super::kubernetes::value::Form;
use super::put_back::{Selection, SelectionFlags};
use super::summary::{CHANGE_KINDS, Summary, kind_of};
use crate::common::output::CommandError;
use crate::common::values::Format;

/// The flags that choose the changes to list, and how to print them.
#[derive(Args)]
pub(super) struct HistoryFlags {
    /// First revision to list.
    #[arg(long, value_name = "N", default_value = "0", value_parser = quantity::unsigned)]
    from_revision: u64,
    /// Last revision to list.
    #[arg(long, value_name = "N", value_parser = quantity::unsigned)]
    to_revision: Option<u64>,
    #[command(flatten)]
    selection: SelectionFlags,
    /// List only deletions, and the first change that marks a Kubernetes object for deletion.
    #[arg(long)]
    pub deletions: bool,
    /// Show below each change what differs: the fields of a Kubernetes object, the lines of a text, or else
    /// the size. An object has kubectl's name instead of its key, and its field manager if that is certain.
    #[arg(long)]
    pub values: bool,
    /// Only count the changes, by kind, by user, and by prefix or Kubernetes resource.
    #[arg(long)]
    pub summary: bool,
    #[command(flatten)]
    secrecy: Secrecy,
    /// Output format. json has one object per line, with keys and values in base64.
    #[arg(short, long, value_name = "FORMAT", default_value = "simple")]
    #[arg(value_parser = Format::among(&[Format::Simple, Format::Json]))]
    pub write_out: Format,
}

/// One change to list.
pub(super) struct Entry<'a> {
    pub revision: u64,
    pub kv: KeyValue<'a>,
    /// The value before it, if the key had one and that is known.
    pub previous: Option<&'a [u8]>,
    pub request: Option<Request<'a>>,
}

/// What an archive knows about a change, and a snapshot does not.
pub(super) struct Request<'a> {
    pub timeline: u64,
    pub time_ms: u64,
    pub user: &'a str,
    pub member: &'a str,
    pub cause: &'static str,
}

/// Prints or counts the changes of one history.
pub(super) struct Lister<'a> {
    pub flags: &'a HistoryFlags,
    pub root: Root,
    pub selection: Selection,
    pub revisions: RangeInclusive<u64>,
    pub output: &'a mut dyn Write,
    summary: Summary,
}

impl<'a> Lister<'a> {
    pub(super) fn new(flags: &'a HistoryFlags, output: &'a mut dyn Write) -> Result<Self, CommandError> {
        if flags.summary && flags.values {
            return Err(CommandError::syntax("--summary and --values exclude each other"));
        }
        let root = Root::of(&flags.selection.root);
        Ok(Self {
            flags,
            selection: Selection::for_reading(&flags.selection, &root)?,
            revisions: flags.from_revision..=flags.to_revision.unwrap_or(u64::MAX),
            output,
            summary: Summary::new(&root, CHANGE_KINDS),
            root,
        })
    }

    pub(super) fn has_key(&self, key: &[u8]) -> bool {
        self.selection.has(&self.root, key)
    }

    pub(super) fn list(&mut self, entry: &Entry<'_>) -> io::Result<()> {
        self.summary.add(
            kind_of(&entry.kv),
            entry.kv.key,
            entry.request.as_ref().map(|request| request.user),
        );
        match self.flags.write_out {
            _ if self.flags.summary => Ok(()),
            Format::Json => self.print_json(&self.json(entry)),
            _ => self.print_text(entry),
        }
    }

    /// Prints the summary if the flags ask for it, and returns the words that count the changes.
    pub(super) fn finish(&mut self) -> io::Result<String> {
        match self.flags.write_out {
            _ if !self.flags.summary => {}
            Format::Json => self.print_json(&self.summary.json())?,
            _ => write!(self.output, "{}", self.summary.text())?,
        }
        self.output.flush()?;
        let verb = if self.flags.summary { "counted" } else { "listed" };
        Ok(format!("changes {verb}: {}", self.summary.total()))
    }

    /// Everything is escaped, so that no key or name can forge a line or control the terminal.
    fn print_text(&mut self, entry: &Entry<'_>) -> io::Result<()> {
        let Entry { revision, kv, request, .. } = entry;
        let name = self.object_name(entry).map(|name| match entry.manager() {
            Some(manager) => format!("{name}  ({})", bounded(manager)),
            None => name,
        });
        let kind = kind_of(kv);
        if let Some(Request { time_ms, user, member, cause, .. }) = request {
            let [key, user, member] =
                [kv.key, Authors::shown(user).as_bytes(), member.as_bytes()].map(escape);
            let (time, name) = (time::format(*time_ms), name.unwrap_or(key));
            writeln!(self.output, "{time}\t{revision}\t{kind}\t{name}\t{user}\t{member}\t{cause}")?;
        } else {
            writeln!(
                self.output,
                "{revision}\t{kind}\t{}",
                name.unwrap_or_else(|| kv.key.escape_ascii().to_string())
            )?;
        }
        if self.flags.values {
            let lines = diff::lines(kv.key, entry.previous, entry.value(), self.flags.secrecy);
            write!(self.output, "{}", diff::indented(&lines, diff::LINES_MAX))?;
        }
        Ok(())
    }

    fn json(&self, entry: &Entry<'_>) -> Value {
        let Entry { revision, kv, previous, request } = entry;
        let secrecy = self.flags.secrecy;
        let mut line = json!({
            "revision": revision, "type": kind_of(kv), "key": BASE64_STANDARD.encode(kv.key),
            "value": secrecy.base64(kv.key, kv.value), "version": kv.version, "lease": kv.lease,
        });
        if let Some(request) = request {
            line["timeline"] = name::directory(request.timeline).into();
            line["time"] = time::format(request.time_ms).into();
            line["previous_value"] = previous.and_then(|value| secrecy.base64(kv.key, value)).into();
            line["user"] = request.user.into();
            line["member"] = request.member.into();
            line["cause"] = request.cause.into();
        }
        if self.flags.values {
            line["object"] = self.object_name(entry).into();
            line["manager"] = entry.manager().into();
            line["diff"] = diff::lines(kv.key, *previous, entry.value(), secrecy).into();
        }
        line
    }

    fn print_json(&mut self, line: &Value) -> io::Result<()> {
        writeln!(self.output, "{}", json_for_terminal(&line.to_string()))
    }

    /// Returns kubectl's name for what `entry` changes, if that is an object and `--values` asks for it.
    fn object_name(&self, entry: &Entry<'_>) -> Option<String> {
        let value = entry.value().or(entry.previous).filter(|_| self.flags.values)?;
        self.root.object_name(entry.kv.key).filter(|_| Form::of(value) != Form::Other)
    }
}

impl Entry<'_> {
    fn value(&self) -> Option<&[u8]> {
        (self.kv.version != 0).then_some(self.kv.value)
    }

    /// Returns the field manager that has made this change, if that is certain.
    fn manager(&self) -> Option<String> {
        let object = Object::of(self.value()?)?;
        match self.kv.version {
            1 => object.creator(self.request.as_ref()?.time_ms),
            _ => object.manager_since(&Object::of(self.previous?)?),
        }
        .map(str::to_owned)
    }
}
