//! [`RemovalRecord`]: the file `member/removed`, which keeps a member from starting once it has learned of
//! its removal.
//!
//! The log of a removed member need not show the removal, and the peer that reported it may be down at the
//! next start. Members that `--force-new-cluster` has removed together would then be a quorum of the old
//! cluster. Docker and the kubelet restart a process whatever its exit status, so only the member can prevent
//! that.

use std::path::Path;
use std::sync::Arc;

use kelson_storage::disk::{Disk, SmallFile};
use kelson_storage::error::Fault;

/// The content of the file if the member had no data. The file is empty otherwise.
const WITHOUT_DATA: &[u8] = b"without data\n";

/// What a member has recorded about its removal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Removal {
    /// Whether the member had neither voted nor accepted an entry, so that deleting its files loses nothing.
    pub was_empty: bool,
}

/// Reads and writes the file. Every call blocks.
#[derive(Clone)]
pub struct RemovalRecord(SmallFile);

impl RemovalRecord {
    /// The name of the file in `member`.
    pub const FILE: &str = "removed";

    /// Names the file of `data_dir`, without accessing the disk.
    pub fn of(disk: Arc<dyn Disk>, data_dir: &Path) -> Self {
        Self(SmallFile::new(disk, data_dir.join("member").join(Self::FILE)))
    }

    /// Returns the removal, if one is recorded.
    ///
    /// # Errors
    /// [`Fault::Io`].
    pub fn read(&self) -> Result<Option<Removal>, Fault> {
        Ok(self.0.read()?.map(|content| Removal { was_empty: content == WITHOUT_DATA }))
    }

    /// Records `removal` durably.
    pub(crate) fn write(&self, removal: Removal) -> Result<(), Fault> {
        self.0.replace(if removal.was_empty { WITHOUT_DATA } else { b"" })
    }
}

#[cfg(test)]
mod tests {
    use kelson_storage::testing::FaultyDisk;

    use super::*;

    #[test]
    fn a_removal_survives_a_power_cut_and_keeps_its_format() {
        let on = |disk: FaultyDisk| RemovalRecord::of(Arc::new(disk), Path::new("/"));
        for (was_empty, content) in [(false, ""), (true, "without data\n")] {
            let disk = FaultyDisk::new();
            disk.create_directory(Path::new("/member")).unwrap();
            assert_eq!(on(disk.clone()).read().unwrap(), None);
            on(disk.clone()).write(Removal { was_empty }).unwrap();
            assert_eq!(disk.bytes(Path::new("/member/removed")).unwrap(), content.as_bytes());
            for seed in 0..20 {
                assert_eq!(on(disk.crash(seed)).read().unwrap(), Some(Removal { was_empty }));
            }
        }
    }
}
