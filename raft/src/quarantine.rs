//! [`Quarantine`]: the durable verdict that this member's state differs from its peers'.
//!
//! Service managers restart a member that has stopped, and the state comparison takes about 2 s, in which it would
//! serve wrong data again. So the verdict is kept in the text file `member/diverged`:
//!
//! * If a quorum agrees on another state, the member refuses to start.
//! * If no quorum agrees on any, this member may be the correct one, and a quorum may need its vote to find out. It
//!   then starts, but serves no client and sends no snapshot until a quorum has confirmed its state.

use std::path::Path;
use std::sync::Arc;

use kelson_storage::disk::{Disk, SmallFile};
use kelson_storage::error::Fault;
use tokio::sync::watch;

use crate::runtime::executor::{Blocked, Executor};

/// The first line of the file for a difference that no quorum has decided. Any other content is a final verdict.
const UNDECIDED: &str = "undecided\n";

/// Whether this member's state is in doubt, and the file that keeps that across restarts.
pub(crate) struct Quarantine {
    file: SmallFile,
    executor: Executor,
    is_in_doubt: watch::Sender<bool>,
}

impl Quarantine {
    /// Reads the verdict in `data_dir`. It blocks.
    ///
    /// # Errors
    /// A quorum has contradicted this member's state, or the file cannot be read.
    pub(crate) fn open(disk: Arc<dyn Disk>, data_dir: &Path, executor: Executor) -> Result<Self, Fault> {
        let file = file_in(disk, data_dir);
        let verdict = read(&file)?;
        if let Some(verdict) = &verdict {
            let Some(finding) = verdict.strip_prefix(UNDECIDED) else {
                return Err(Fault::Unusable {
                    path: file.path().to_owned(),
                    what: format!("this member has stopped because it diverged: {}", verdict.trim()),
                });
            };
            tracing::warn!(
                finding = finding.trim(),
                "serving no client until a quorum confirms this member's state"
            );
        }
        Ok(Self {
            file,
            executor,
            is_in_doubt: watch::Sender::new(verdict.is_some()),
        })
    }

    /// Returns the path of the file.
    pub(crate) fn path(&self) -> &Path {
        self.file.path()
    }

    /// Whether this member's state must not reach clients or peers.
    pub(crate) fn is_in_doubt(&self) -> bool {
        *self.is_in_doubt.borrow()
    }

    /// Resolves once this member's state is not in doubt.
    pub(crate) async fn lifted(&self) {
        // The sender is a field of `self`, so the channel stays open.
        drop(self.is_in_doubt.subscribe().wait_for(|doubt| !doubt).await);
    }

    /// Records `finding` durably. `is_final` says that a quorum agrees on another state.
    pub(crate) async fn impose(&self, finding: &str, is_final: bool) -> Result<(), Blocked> {
        self.is_in_doubt.send_replace(true);
        let text = format!("{}{finding}\n", if is_final { "" } else { UNDECIDED });
        let file = self.file.clone();
        self.executor
            .blocking(move || file.replace(text.as_bytes()))
            .await
    }

    /// Records that a quorum has confirmed this member's state.
    pub(crate) async fn lift(&self) -> Result<(), Blocked> {
        let file = self.file.clone();
        self.executor.blocking(move || file.remove()).await?;
        self.is_in_doubt.send_replace(false);
        Ok(())
    }
}

/// Fails if the stopped member of `data_dir` has recorded that its state differs from a peer's, so that the state is
/// not spread by an export.
///
/// # Errors
/// [`Fault::Unusable`] in that case, and [`Fault::Io`].
pub fn refuse_diverged(disk: Arc<dyn Disk>, data_dir: &Path) -> Result<(), Fault> {
    let file = file_in(disk, data_dir);
    read(&file)?.map_or(Ok(()), |_| {
        Err(Fault::Unusable {
            path: file.path().to_owned(),
            what: "this member's state differs from a peer's and may be wrong; use another member, or delete this file \
                   to use it nevertheless"
                .to_owned(),
        })
    })
}

fn file_in(disk: Arc<dyn Disk>, data_dir: &Path) -> SmallFile {
    SmallFile::new(disk, data_dir.join("member").join("diverged"))
}

fn read(file: &SmallFile) -> Result<Option<String>, Fault> {
    Ok(file
        .read()?
        .map(|bytes| String::from_utf8_lossy(&bytes).into_owned()))
}
