//! [`Directory`]: one member's files in the backup directory, and the free space there. All calls block.
//!
//! A backup is named `kelson-<member id>-<UTC time>.db`. No other file is touched, so members can share a
//! directory, and a restored cluster with new ids never deletes the backups that it came from.

use std::ffi::CString;
use std::fs;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use kelson_storage::disk::Disk;
use kelson_storage::disk::os::RealDisk;
use kelson_storage::error::Fault;
use time::{Date, Month, OffsetDateTime};

use crate::backup::file::PART_SUFFIX;

/// Space that a backup leaves free on a file system that also holds the member's data, in bytes. A member stops
/// when its disk is full.
const RESERVE_BYTES: u64 = 1024 * 1024 * 1024;

/// The backup directory of a member.
pub(super) struct Directory {
    pub path: PathBuf,
    pub member_id: u64,
    /// The member's data and WAL directories.
    pub data: [PathBuf; 2],
}

impl Directory {
    /// Returns the path of the backup taken at `time`, in Unix seconds.
    pub fn path_of(&self, time: u64) -> PathBuf {
        let time =
            OffsetDateTime::from_unix_timestamp(time.cast_signed()).unwrap_or(OffsetDateTime::UNIX_EPOCH);
        let ((year, month, day), (hour, minute, second)) = (time.to_calendar_date(), time.to_hms());
        let (id, month) = (self.member_id, u8::from(month));
        self.path.join(format!(
            "kelson-{id:016x}-{year:04}{month:02}{day:02}T{hour:02}{minute:02}{second:02}Z.db"
        ))
    }

    /// Returns the time of the backup with this name; `None` if it is not one of this member's.
    fn time_of(&self, name: &str) -> Option<u64> {
        let text = name.rsplit_once('-')?.1;
        let number = |at: usize| text.get(at..at + 2)?.parse::<u8>().ok();
        let month = Month::try_from(number(4)?).ok()?;
        let date = Date::from_calendar_date(text.get(..4)?.parse().ok()?, month, number(6)?).ok()?;
        let time = date.with_hms(number(9)?, number(11)?, number(13)?).ok()?;
        let time = u64::try_from(time.assume_utc().unix_timestamp()).ok()?;
        (self.path_of(time) == self.path.join(name)).then_some(time)
    }

    /// Creates the directory if it is missing, and removes incomplete backups. Returns the times of the complete
    /// ones, oldest first.
    pub fn scan(&self) -> Result<Vec<u64>, Fault> {
        let disk = RealDisk::new();
        let names = disk
            .create_directory(&self.path)
            .and_then(|()| disk.list(&self.path));
        let names = names.map_err(|error| Fault::io("open directory", &self.path, error))?;
        for name in &names {
            if name
                .strip_suffix(PART_SUFFIX)
                .is_some_and(|name| self.time_of(name).is_some())
            {
                remove(&self.path.join(name))?;
            }
        }
        Ok(names.iter().filter_map(|name| self.time_of(name)).collect())
    }

    /// Removes the oldest backups until `retention` remain. That of time `newest` stays even if the clock has
    /// gone back.
    pub fn prune(&self, newest: u64, retention: u64) -> Result<(), Fault> {
        let others = self.scan()?.into_iter().rev().filter(|time| *time != newest);
        let kept = usize::try_from(retention.saturating_sub(1)).unwrap_or(usize::MAX);
        others.skip(kept).try_for_each(|time| remove(&self.path_of(time)))
    }

    /// Fails unless `bytes` more fit without endangering the member's own files.
    pub fn check_space(&self, bytes: u64) -> Result<(), Fault> {
        let failed = |error| Fault::io("look up", &self.path, error);
        let device = fs::metadata(&self.path).map_err(failed)?.dev();
        let is_shared = |data: &PathBuf| fs::metadata(data).is_ok_and(|data| data.dev() == device);
        // Elsewhere a write simply fails. Some network file systems report no free space at all.
        if !self.data.iter().any(is_shared) {
            return Ok(());
        }
        let free = free_bytes(&self.path).map_err(failed)?;
        if free >= bytes.saturating_add(RESERVE_BYTES) {
            return Ok(());
        }
        Err(Fault::Unusable {
            path: self.path.clone(),
            what: format!(
                "no space for a backup: {free} bytes are free, it needs {bytes}, and {RESERVE_BYTES} are reserved \
                 for the member's data on this file system"
            ),
        })
    }
}

fn remove(path: &Path) -> Result<(), Fault> {
    fs::remove_file(path).map_err(|error| Fault::io("remove", path, error))
}

/// Returns the bytes that an unprivileged process may still write to the file system of `path`.
fn free_bytes(path: &Path) -> io::Result<u64> {
    let path = CString::new(path.as_os_str().as_bytes())?;
    // SAFETY: the structure holds only numbers, for which zero is valid.
    let mut stats: libc::statvfs = unsafe { std::mem::zeroed() };
    // SAFETY: both pointers are to live values of the right type, and the path ends with a NUL.
    if unsafe { libc::statvfs(path.as_ptr(), &raw mut stats) } != 0 {
        return Err(io::Error::last_os_error());
    }
    Ok(u64::try_from(u128::from(stats.f_bavail) * u128::from(stats.f_frsize)).unwrap_or(u64::MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn directory(path: &Path, member_id: u64) -> Directory {
        let (path, data) = (path.to_owned(), [path.to_owned(), path.to_owned()]);
        Directory {
            path,
            member_id,
            data,
        }
    }

    #[test]
    fn pruning_spares_the_new_backup_and_all_foreign_files() {
        let scratch = tempfile::tempdir().unwrap();
        let (own, other) = (directory(scratch.path(), 0xa), directory(scratch.path(), 0xb));
        assert!(
            own.path_of(1_700_000_000)
                .ends_with("kelson-000000000000000a-20231114T221320Z.db")
        );
        let foreign = [
            other.path_of(1),
            own.path_of(1).with_extension("db.keep"),
            scratch.path().join("-é"),
        ];
        let part = own.path_of(7).with_extension("db.part");
        for path in [10, 20, 30, 40]
            .map(|time| own.path_of(time))
            .iter()
            .chain(&foreign)
            .chain([&part])
        {
            fs::write(path, b"").unwrap();
        }
        own.prune(10, 3).unwrap();
        assert_eq!(own.scan().unwrap(), [10, 30, 40]);
        assert!(foreign.iter().all(|path| path.exists()) && !part.exists());
    }

    #[test]
    fn space_is_reserved_on_the_members_own_file_system() {
        let scratch = tempfile::tempdir().unwrap();
        let all = free_bytes(scratch.path()).unwrap();
        let error = directory(scratch.path(), 1).check_space(all).unwrap_err();
        assert!(
            error.to_string().contains("reserved for the member's data"),
            "{error}"
        );
    }
}
