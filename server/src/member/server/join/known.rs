//! [`Known`]: the durable record that a member without data belongs to a cluster that already exists.
//!
//! Members that have lost their volumes look like the founders of a new cluster to each other. Only a survivor can
//! tell them otherwise, and it must be stopped before it is forced. So what it has told them is kept in the file
//! `member/known`, until they have joined.

use std::sync::Arc;

use kelson_storage::disk::SmallFile;

use crate::config::Config;

/// The file `member/known`. It is empty, and only its existence counts. Every call blocks.
pub(in crate::member::server) struct Known {
    file: SmallFile,
}

impl Known {
    /// Names the file in the member's data directory.
    pub(in crate::member::server) fn of(config: &Config) -> Self {
        let path = config.data_dir.join("member").join("known");
        Self {
            file: SmallFile::new(Arc::new(config.disk()), path),
        }
    }

    /// Whether a peer has reported the cluster, so that this member must not found one.
    pub(in crate::member::server) fn is_set(&self) -> Result<bool, String> {
        // M54: a waiting member founds a cluster when its peer stops responding.
        let found = self.file.read().map_err(|fault| fault.to_string())?;
        Ok(found.is_some() && !kelson_storage::mutant!("M54"))
    }

    /// Records that a peer has reported the cluster.
    pub(in crate::member::server) fn set(&self) -> Result<(), String> {
        self.file.replace(b"").map_err(|fault| fault.to_string())
    }

    /// Removes the record, because this member has its cluster's data.
    pub(in crate::member::server) fn clear(&self) -> Result<(), String> {
        self.file.remove().map_err(|fault| fault.to_string())
    }
}

/// Why a member with the record does not found a cluster, for the operator.
pub(in crate::member::server) const NEVER_FOUNDS: &str = "a peer has reported that this member's cluster exists, so it does not \
    found an empty one. Start it on the data directory that it last ran on, or add it to the running cluster. If a new, \
    empty cluster is wanted, delete the data directories of all members";
