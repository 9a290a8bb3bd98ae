//! Lists an archive that is a directory. `object_store` would give up at the first entry that it cannot read
//! or name, such as `lost+found`.

use std::path::{Path, PathBuf};
use std::{fs, io};

use futures::stream::{self, BoxStream, StreamExt};
use kelson_shared::base::key_text::printable;
use tokio::sync::mpsc;

use super::name::{self, File, ID_FILE_PREFIX};

/// Entries that were read and not yet taken from the stream.
const ENTRIES_BUFFERED_MAX: usize = 1024;

type Entry = io::Result<(String, u64)>;

/// Returns the name and size of each entry below `directory` of `root`. Only the archive's own directories
/// are entered.
pub(super) fn list(root: PathBuf, directory: String) -> BoxStream<'static, Entry> {
    let start = async move {
        let (entries, mut listed) = mpsc::channel(ENTRIES_BUFFERED_MAX);
        tokio::task::spawn_blocking(move || {
            if let Err(error) = walk(&root, &directory, &entries) {
                // The receiver is gone if the listing was cancelled.
                let _ = entries.blocking_send(Err(error));
            }
        });
        stream::poll_fn(move |cx| listed.poll_recv(cx))
    };
    stream::once(start).flatten().boxed()
}

/// Returns the timelines that have a directory in `root`. It blocks.
pub(super) fn timelines(root: &Path) -> io::Result<Vec<u64>> {
    let entries = match fs::read_dir(root) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries?.collect::<io::Result<Vec<_>>>()?,
    };
    Ok(entries.iter().filter_map(|entry| name::timeline_of(entry.file_name().to_str()?)).collect())
}

fn walk(root: &Path, directory: &str, entries: &mpsc::Sender<Entry>) -> io::Result<()> {
    let failed = |name: &str, error| io::Error::other(format!("{}: {error}", root.join(name).display()));
    let listing = match fs::read_dir(root.join(directory)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        listing => listing.map_err(|error| failed(directory, error))?,
    };
    for entry in listing {
        let entry = entry.map_err(|error| failed(directory, error))?;
        let own = printable(&entry.file_name().to_string_lossy()).to_string();
        let name = format!("{directory}/{own}").trim_start_matches('/').to_owned();
        let is_own_directory = match name.split_once('/') {
            None => name.len() == 16 && name.bytes().all(|byte| byte.is_ascii_hexdigit()),
            Some((_, rest)) => rest == "base" || rest == "log",
        };
        if is_own_directory {
            walk(root, &name, entries)?;
        } else if !is_staged(&own) && name != "lost+found" {
            let bytes = match File::parse(&name, 0).map(|_| fs::metadata(entry.path())) {
                None => 0,
                Some(Err(error)) if error.kind() == io::ErrorKind::NotFound => continue,
                Some(metadata) => metadata.map_err(|error| failed(&name, error))?.len(),
            };
            entries.blocking_send(Ok((name, bytes))).map_err(|_| io::ErrorKind::Interrupted)?;
        }
    }
    Ok(())
}

/// Whether `name` is that of an unfinished file: `object_store` writes `NAME#NUMBER` and then renames it.
pub(super) fn is_staged(name: &str) -> bool {
    name.rsplit_once('#').is_some_and(|(name, number)| {
        (name.contains(".zst") || name.starts_with(ID_FILE_PREFIX)) && number.parse::<u64>().is_ok()
    })
}
