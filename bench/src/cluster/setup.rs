//! [`Setup`]: the settings in which the clusters of a benchmark differ.

use std::fmt;
use std::str::FromStr;

use super::volume::spec::VolumeSpec;

/// How a cluster is started.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Setup {
    /// Number of members.
    pub members: usize,
    /// Whether clients and peers use mutual TLS.
    pub mutual_tls: bool,
    /// Kelson's `--worker-threads`; `None` for its default. It is passed in the environment, where etcd
    /// ignores it.
    pub workers: Option<usize>,
    /// `--quota-backend-bytes`.
    pub quota_bytes: u64,
    /// The features that are turned on besides TLS.
    pub extras: Extras,
    /// Whether each member appends its log to `NAME.log`, beside the cluster's directory.
    pub keeps_logs: bool,
    /// Whether the members run under callgrind, with timers that are slow enough for it.
    pub callgrind: bool,
    /// The emulated volume that each member gets; `None` for the file system of the cluster's directory.
    pub volume: Option<VolumeSpec>,
}

/// The optional features of a production cluster. Kelson's own are passed in the environment, where etcd
/// ignores them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Extras {
    /// Authentication, by the client's certificate. It needs mutual TLS.
    pub auth: bool,
    /// Encryption at rest.
    pub encryption: bool,
    /// The archive, encrypted with age.
    pub archive: bool,
}

impl FromStr for Extras {
    type Err = &'static str;

    /// Parses names that are separated by commas, or `none`.
    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let mut extras = Self::default();
        for name in text.split(',') {
            match name {
                "auth" => extras.auth = true,
                "encryption" => extras.encryption = true,
                "archive" => extras.archive = true,
                "none" => {}
                _ => return Err("the features are auth, encryption and archive"),
            }
        }
        Ok(extras)
    }
}

impl fmt::Display for Extras {
    /// Writes `, with NAME` for each feature that is on.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let all =
            [(self.auth, "auth"), (self.encryption, "encryption at rest"), (self.archive, "the archive")];
        let mut on = all.into_iter().filter(|(is_on, _)| *is_on);
        on.try_for_each(|(_, name)| write!(f, ", with {name}"))
    }
}

impl Setup {
    /// Returns the setup of `members` members without TLS.
    pub fn of(members: usize) -> Self {
        Self {
            members,
            mutual_tls: false,
            workers: None,
            quota_bytes: 16 << 30,
            extras: Extras::default(),
            keeps_logs: false,
            callgrind: false,
            volume: None,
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
        write!(f, "{}", self.extras)?;
        self.volume.map_or(Ok(()), |volume| write!(f, ", each on {volume}"))
    }
}
