//! [`Quarantine`]: the durable verdict that this member's state differs from its peers'.
//!
//! Service managers restart a member that has stopped, and the state comparison takes about 2 s, in which it
//! would serve wrong data again. So the verdict is kept in the text file `member/diverged`:
//!
//! * If a quorum agrees on another state, the member refuses to start.
//! * If no quorum agrees on any, this member may be the correct one, and a quorum may need its vote to find
//!   out. It then starts, but serves no client and sends no snapshot until a quorum has confirmed its state.

use std::path::Path;
use std::sync::Arc;

use kelson_storage::disk::{Disk, SmallFile};
use kelson_storage::error::Fault;
use tokio::sync::watch;

use crate::runtime::executor::{Blocked, Executor};

/// The first line of the file for a difference that no quorum has decided. Any other content is a final
/// verdict.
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
        let verdict = undecided_finding(&file)?;
        if let Some(finding) = &verdict {
            tracing::warn!(finding, "serving no client until a quorum confirms this member's state");
        }
        Ok(Self { file, executor, is_in_doubt: watch::Sender::new(verdict.is_some()) })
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
        self.executor.blocking(move || file.replace(text.as_bytes())).await
    }

    /// Records that a quorum has confirmed this member's state.
    pub(crate) async fn lift(&self) -> Result<(), Blocked> {
        let file = self.file.clone();
        self.executor.blocking(move || file.remove()).await?;
        self.is_in_doubt.send_replace(false);
        Ok(())
    }
}

/// Fails if the stopped member of `data_dir` has recorded that its state differs from a peer's, so that the
/// state is not spread by an export.
///
/// # Errors
/// [`Fault::Unusable`] in that case, and [`Fault::Io`].
pub fn refuse_diverged(disk: Arc<dyn Disk>, data_dir: &Path) -> Result<(), Fault> {
    refuse_diverged_member(disk, &data_dir.join("member"))
}

/// As [`refuse_diverged`], for the directory `member` or a copy of it under another name.
///
/// # Errors
/// As there.
pub fn refuse_diverged_member(disk: Arc<dyn Disk>, member: &Path) -> Result<(), Fault> {
    let file = SmallFile::new(disk, member.join(FILE));
    read(&file)?.map_or(Ok(()), |_| {
        Err(Fault::Unusable {
            path: file.path().to_owned(),
            what: "this member's state differs from a peer's and may be wrong; use another member, or delete this file \
                   to use it nevertheless"
                .to_owned(),
        })
    })
}

/// Fails if a quorum has contradicted the state of the stopped member of `data_dir`, so that it must not
/// start.
///
/// # Errors
/// [`Fault::Unusable`] in that case, and [`Fault::Io`].
pub fn refuse_outvoted(disk: Arc<dyn Disk>, data_dir: &Path) -> Result<(), Fault> {
    undecided_finding(&file_in(disk, data_dir)).map(drop)
}

/// Returns the difference that no quorum has decided, if there is one. A final verdict is an error.
fn undecided_finding(file: &SmallFile) -> Result<Option<String>, Fault> {
    let finding = read(file)?.map(|verdict| match verdict.strip_prefix(UNDECIDED) {
        Some(finding) => Ok(finding.trim().to_owned()),
        None => Err(Fault::Unusable {
            path: file.path().to_owned(),
            what: format!("this member has stopped because it diverged: {}", verdict.trim()),
        }),
    });
    finding.transpose()
}

/// The name of the record in `member`.
const FILE: &str = "diverged";

fn file_in(disk: Arc<dyn Disk>, data_dir: &Path) -> SmallFile {
    SmallFile::new(disk, data_dir.join("member").join(FILE))
}

fn read(file: &SmallFile) -> Result<Option<String>, Fault> {
    Ok(file.read()?.map(|bytes| String::from_utf8_lossy(&bytes).into_owned()))
}
