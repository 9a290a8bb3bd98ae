//! [`Setup`]: the settings in which the clusters of a benchmark differ.

use std::fmt;

/// How a cluster is started.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Setup {
    /// Number of members.
    pub members: usize,
    /// Whether clients and peers use mutual TLS.
    pub mutual_tls: bool,
    /// Kelson's `--worker-threads`; `None` for its default. It is passed in the environment, where etcd ignores it.
    pub workers: Option<usize>,
    /// `--quota-backend-bytes`.
    pub quota_bytes: u64,
}

impl Setup {
    /// Returns the setup of `members` members without TLS.
    pub fn of(members: usize) -> Self {
        Self {
            members,
            mutual_tls: false,
            workers: None,
            quota_bytes: 16 << 30,
        }
    }
}

impl fmt::Display for Setup {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.members {
            1 => write!(f, "1 member")?,
            members => write!(f, "{members} members")?,
        }
        if let Some(workers) = self.workers {
            write!(f, " with {workers} worker threads")?;
        }
        if self.mutual_tls {
            write!(f, " over mutual TLS")?;
        }
        Ok(())
    }
}
