//! [`Source`]: the archive that a subcommand names, and the flags that select a part of it.

use std::path::PathBuf;
use std::sync::Arc;

use kelson_storage::etcd::KeyFilter;
use tokio::runtime::Runtime;

use super::Arguments;
use crate::base::key_text::printable;
use crate::cli::offline::{ToolError, say};
use crate::cli::progress;
use crate::config::archive::Location;
use crate::data::archive::catalog::{Catalog, Listing};
use crate::data::archive::object_bucket::ObjectBucket;
use crate::data::archive::reader::{Reader, Restored};
use crate::data::archive::route::{Target, selects};
use crate::data::archive::{name, time};

/// A listed archive.
pub(super) struct Source {
    pub reader: Reader,
    pub catalog: Catalog,
    /// The value of `--timeline`.
    pub selector: String,
    pub runtime: Runtime,
}

impl Source {
    /// Lists the archive at the operand. Scratch files go to `scratch`.
    pub(super) fn open(arguments: &Arguments, scratch: PathBuf) -> Result<Self, ToolError> {
        let location = Location::parse(&arguments.file.to_string_lossy());
        let location = location.map_err(|why| ToolError::Syntax(format!("invalid URL: {why}")))?;
        let unusable = |error| ToolError::Data(format!("cannot list {location}: {error}"));
        let identities = arguments.identities()?;
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()
            .map_err(unusable)?;
        let bucket = Arc::new(ObjectBucket::open(&location, Vec::new()).map_err(unusable)?);
        let spinner = progress::spinner("listing");
        let catalog = runtime
            .block_on(Catalog::list(&*bucket, None))
            .map_err(unusable)?;
        drop(spinner);
        if let (count @ 1.., names) = &catalog.unknown {
            let names = printable(&names.join(", "));
            say(&format!(
                "warning: ignoring {count} files that are foreign or of a later release: {names}\n"
            ));
        }
        if catalog.timelines.is_empty() {
            return Err(ToolError::Data(format!("there is no archive at {location}")));
        }
        let source = Self {
            reader: Reader {
                bucket,
                identities,
                scratch,
            },
            catalog,
            selector: arguments.text("timeline").unwrap_or_default().to_owned(),
            runtime,
        };
        if source.timelines().next().is_none() {
            let selector = &source.selector;
            return Err(ToolError::Data(format!(
                "there is no timeline {selector:?}; `kelson archive list` shows those that exist"
            )));
        }
        Ok(source)
    }

    /// Returns the timelines that `--timeline` selects, or selects a part of.
    pub(super) fn timelines(&self) -> impl Iterator<Item = &Listing> {
        let selector = self.selector.split('/').next().unwrap_or_default();
        let timelines = self.catalog.timelines.iter();
        timelines.filter(move |listing| selects(selector, &name::directory(listing.id)))
    }

    /// Returns the state of the keys that `filter` selects at `target`.
    pub(super) fn restore(&self, target: Target, filter: &KeyFilter) -> Result<Restored, ToolError> {
        let bar = |bytes| progress::bar("merging", bytes);
        let restoring = self
            .reader
            .restore(&self.catalog, &self.selector, target, filter, bar);
        let restored = self.runtime.block_on(restoring).map_err(ToolError::Data)?;
        for warning in &restored.warnings {
            say(&format!("warning: {warning}; other files have made up for it\n"));
        }
        let listing = self
            .timelines()
            .find(|listing| restored.id == name::directory(listing.id));
        let last = listing.and_then(|listing| listing.links.last());
        if let Some(last) = last.filter(|last| target == Target::Latest && !last.is_restorable) {
            let until = time::format(last.span.to.time_ms);
            say(&format!(
                "warning: the archive has later changes, until {until}, but they follow a gap and no base\n"
            ));
        }
        Ok(restored)
    }
}

/// Reads `--at` or `--revision`.
pub(super) fn target(arguments: &Arguments) -> Result<Target, ToolError> {
    match (arguments.text("at"), arguments.number("revision")?) {
        (Some("latest"), None) => Ok(Target::Latest),
        (Some(_), None) => Ok(Target::Time(time_of(arguments, "at")?.unwrap_or_default())),
        (None, Some(revision)) => Ok(Target::Revision(revision)),
        _ => Err(ToolError::Syntax("give either --at or --revision".to_owned())),
    }
}

/// Returns the value of a flag that is a time, in Unix milliseconds.
pub(super) fn time_of(arguments: &Arguments, name: &str) -> Result<Option<u64>, ToolError> {
    arguments.typed(name, |text| time::parse(text, now_ms()))
}

pub(super) fn now_ms() -> u64 {
    u64::try_from(crate::security::auth::wall_time().as_millis()).unwrap_or(u64::MAX)
}

/// Returns the filter for the keys that begin with `prefix`.
pub(super) fn with_prefix(prefix: Vec<u8>) -> KeyFilter {
    Arc::new(move |key| key.starts_with(&prefix))
}
