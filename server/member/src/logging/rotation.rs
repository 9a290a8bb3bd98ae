//! [`RotatingFile`]: a file that is renamed and started again when it reaches a size.
//!
//! Old files have the names that etcd gives them: `member.log` becomes `member-2026-01-31T23-59-59.000.log`,
//! with `.gz` appended if it is compressed. A thread of its own deletes and compresses them, so that no write
//! waits for that.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::{OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::sync::mpsc::{SyncSender, sync_channel};
use std::time::Duration;

use flate2::Compression;
use flate2::write::GzEncoder;
use jiff::tz::TimeZone;
use kelson_shared::base::calendar::{LOCAL_ZONE, timestamp};
use kelson_shared::base::clock::wall_time;
use kelson_shared::config::LogRotation;
use kelson_storage::disk::owner;

use super::output::FILE_MODE;

/// The form of the time in the name of an old file, with `0` for each digit. Such names sort by time.
const STAMP_FORM: &str = "0000-00-00T00-00-00.000";
const COMPRESSED_SUFFIX: &str = ".gz";

/// An append-only file that rotates between two calls of `write`, so that each call's bytes are in one file.
/// A file exceeds the size limit only if a single write does. If a rotation fails, the write fails, and the
/// next one tries again.
pub(crate) struct RotatingFile {
    files: Files,
    /// `None` after a failed rotation.
    file: Option<File>,
    /// Of the current file. Each new file inherits the mode of its predecessor.
    mode: u32,
    /// Wakes the thread that cleans up, which ends when this is dropped. One pending request covers all later
    /// ones.
    clean_up: SyncSender<()>,
}

impl RotatingFile {
    /// Opens `path` for appending, and creates it and its directory if they are missing.
    pub(crate) fn open(path: &Path, settings: LogRotation) -> io::Result<Self> {
        if fs::symlink_metadata(path).is_ok_and(|found| !found.is_file()) {
            return Err(io::Error::other("only a regular file can be rotated"));
        }
        let files = Files { path: Path::new(".").join(path), settings };
        let file = files.open_current(FILE_MODE)?;
        let (clean_up, requests) = sync_channel(1);
        let old = files.clone();
        let cleaning = move || {
            for () in requests {
                if let Err(error) = old.clean_up(wall_time()) {
                    tracing::warn!(path = %old.path.display(), %error, "cannot clean up rotated log files");
                }
            }
        };
        std::thread::Builder::new().name("kelson-rotation".to_owned()).spawn(cleaning)?;
        let _ = clean_up.try_send(());
        Ok(Self { files, mode: file.metadata()?.permissions().mode() & 0o777, file: Some(file), clean_up })
    }
}

impl Write for RotatingFile {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let mut file = self.file.take().map_or_else(|| self.files.open_current(self.mode), Ok)?;
        // Asked each time, because another program may truncate the file.
        let size = file.metadata()?.len();
        if size > 0 && size + bytes.len() as u64 > self.files.settings.file_bytes_max {
            self.files.retire_current(wall_time())?;
            let _ = self.clean_up.try_send(());
            file = self.files.open_current(self.mode)?;
        }
        self.file.insert(file).write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// The current file and the old ones in its directory.
#[derive(Clone)]
struct Files {
    /// Of the current file; it has a parent.
    path: PathBuf,
    settings: LogRotation,
}

impl Files {
    fn directory(&self) -> &Path {
        self.path.parent().unwrap_or(&self.path)
    }

    fn open_current(&self, mode: u32) -> io::Result<File> {
        owner::prepare_directory(self.directory());
        fs::create_dir_all(self.directory())?;
        owner::prepare_file(&self.path);
        OpenOptions::new().append(true).create(true).mode(mode).open(&self.path)
    }

    /// Renames the current file after the time `now`, or after the first later millisecond that no file has.
    fn retire_current(&self, mut now: Duration) -> io::Result<()> {
        let old = loop {
            let old = self.old_path(&self.stamp(now));
            if !old.try_exists()? && !compressed(&old).try_exists()? {
                break old;
            }
            now += Duration::from_millis(1);
        };
        match fs::rename(&self.path, old) {
            // Another program has removed or renamed it.
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            renamed => renamed,
        }
    }

    /// The path of the uncompressed old file with this stamp.
    fn old_path(&self, stamp: &str) -> PathBuf {
        let mut name = self.path.file_stem().unwrap_or_default().to_owned();
        name.push(format!("-{stamp}"));
        if let Some(extension) = self.path.extension() {
            name.push(".");
            name.push(extension);
        }
        self.path.with_file_name(name)
    }

    /// The time `at` since the Unix epoch in [`STAMP_FORM`].
    fn stamp(&self, at: Duration) -> String {
        let zone = if self.settings.local_time { LOCAL_ZONE.clone() } else { TimeZone::UTC };
        timestamp(at).to_zoned_datetime(zone).strftime("%FT%H-%M-%S%.3f").to_string()
    }

    /// The stamp of `file` if it is an old file of this log.
    fn stamp_of(&self, file: &Path) -> Option<String> {
        let start = self.path.file_stem()?.len() + 1;
        let stamp = file.file_name()?.as_encoded_bytes().get(start..start + STAMP_FORM.len())?;
        let form = stamp.iter().map(|byte| if byte.is_ascii_digit() { b'0' } else { *byte });
        let stamp = String::from_utf8_lossy(stamp).into_owned();
        let old = self.old_path(&stamp);
        (form.eq(STAMP_FORM.bytes()) && (file == old || file == compressed(&old))).then_some(stamp)
    }

    /// Deletes the old files that are too many or too old, and compresses the others. Goes on after an error,
    /// and returns the first.
    fn clean_up(&self, now: Duration) -> io::Result<()> {
        let mut old: BTreeMap<String, Vec<PathBuf>> = BTreeMap::new();
        for entry in fs::read_dir(self.directory())? {
            let file = entry?.path();
            if let Some(stamp) = self.stamp_of(&file) {
                old.entry(stamp).or_default().push(file);
            }
        }
        let oldest = self.settings.age_max.map(|age| self.stamp(now.saturating_sub(age)));
        let (mut outcome, mut kept) = (Ok(()), Vec::new());
        for (newer, (stamp, files)) in old.into_iter().rev().enumerate() {
            let is_excess = self.settings.old_files_max.is_some_and(|max| newer >= max);
            if is_excess || oldest.as_ref().is_some_and(|oldest| stamp < *oldest) {
                outcome = outcome.and(files.iter().try_for_each(fs::remove_file));
            } else if self.settings.compress && files.contains(&self.old_path(&stamp)) {
                kept.push(self.old_path(&stamp));
            }
        }
        // After the deletions, which may free the space for it.
        kept.iter().map(|file| compress(file)).fold(outcome, Result::and)
    }
}

fn compressed(file: &Path) -> PathBuf {
    let mut name = OsString::from(file);
    name.push(COMPRESSED_SUFFIX);
    name.into()
}

/// Replaces `file` by its compressed form. It is removed last, so an interrupted compression is repeated.
fn compress(file: &Path) -> io::Result<()> {
    let mut source = File::open(file)?;
    let mode = source.metadata()?.permissions().mode() & 0o777;
    let mut options = OpenOptions::new();
    let target = options.write(true).create(true).truncate(true).mode(mode);
    let mut encoder = GzEncoder::new(target.open(compressed(file))?, Compression::default());
    owner::give_created(&compressed(file));
    io::copy(&mut source, &mut encoder)?;
    encoder.finish()?.sync_all()?;
    fs::remove_file(file)
}

#[cfg(test)]
mod tests {
    use std::io::Read;

    use super::*;

    fn settings(json: &str) -> LogRotation {
        LogRotation::parse(json, &mut Vec::new()).unwrap()
    }

    fn names(directory: &Path) -> Vec<String> {
        let entries = fs::read_dir(directory).unwrap();
        let mut names: Vec<_> =
            entries.map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect();
        names.sort();
        names
    }

    #[test]
    fn no_write_is_lost_or_split_across_rotations_and_restarts() {
        let scratch = tempfile::tempdir().unwrap();
        let directory = scratch.path().join("missing");
        let mut settings = settings("{}");
        settings.file_bytes_max = 8;
        for lines in [&["aaa\n"][..], &["bbb\n", "c\n", "longer than a file\n", "d\n"]] {
            let mut file = RotatingFile::open(&directory.join("m.log"), settings).unwrap();
            for line in lines {
                file.write_all(line.as_bytes()).unwrap();
            }
        }
        let read = |name: &String| fs::read_to_string(directory.join(name)).unwrap();
        let contents: Vec<_> = names(&directory).iter().map(read).collect();
        assert_eq!(contents, ["aaa\nbbb\n", "c\n", "longer than a file\n", "d\n"]);

        let mut file = RotatingFile::open(&directory.join("m.log"), settings).unwrap();
        fs::remove_file(directory.join("m.log")).unwrap();
        file.write_all(b"after a removal\n").unwrap();
        assert_eq!(read(&"m.log".to_owned()), "after a removal\n");
        assert!(RotatingFile::open(&directory, settings).is_err());
    }

    #[test]
    fn old_files_are_limited_and_compressed_and_other_files_stay() {
        // 2001-09-09T01:46:40Z.
        let now = Duration::from_secs(1_000_000_000);
        let day = |day: u8, suffix: &str| format!("m-2001-09-0{day}T02-00-00.000.log{suffix}");
        let others =
            ["m-2001-09-01T02-00-00.000.txt", "m-audit.log", "m-xxxx-xx-xxTxx-xx-xx.xxx.log", "m.log"];
        for (json, expected) in [
            ("{}", vec![day(1, ".gz"), day(6, ""), day(7, ""), day(7, ".gz"), day(8, "")]),
            (r#"{"MaxAge": 3}"#, vec![day(6, ""), day(7, ""), day(7, ".gz"), day(8, "")]),
            (r#"{"maxbackups": 2, "compress": true}"#, vec![day(7, ".gz"), day(8, ".gz")]),
        ] {
            let scratch = tempfile::tempdir().unwrap();
            // The compression of the 7th was interrupted.
            let old = [day(1, ".gz"), day(6, ""), day(7, ""), day(7, ".gz"), day(8, "")];
            for name in old.iter().map(String::as_str).chain(others) {
                fs::write(scratch.path().join(name), name).unwrap();
            }
            let files = Files { path: scratch.path().join("m.log"), settings: settings(json) };
            files.clean_up(now).unwrap();
            let mut expected = [expected, others.map(str::to_owned).to_vec()].concat();
            expected.sort();
            assert_eq!(names(scratch.path()), expected, "{json}");
            if files.settings.compress {
                let (file, mut text) = (File::open(scratch.path().join(day(7, ".gz"))), String::new());
                flate2::read::GzDecoder::new(file.unwrap()).read_to_string(&mut text).unwrap();
                assert_eq!(text, day(7, ""));
            }
        }
    }
}
