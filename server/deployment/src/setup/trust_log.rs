//! `trust.log`: the changes that commands have made to a member's directory, one in each line.
//!
//! The lines reach the machine together with their changes. A line that a machine has and a directory lacks
//! shows that the directory is an older copy. Whether it may deploy a setting or a plain file is left to
//! the record of deployments. Lines are only appended, and no line has a secret.

use std::collections::BTreeSet;
use std::fmt;

use kelson_shared::base::escape::hex;

use super::authority::random;
use super::directory::Directory;

/// The file's name.
pub(crate) const FILE: &str = "trust.log";

/// Separates a change that can be made more than once from the random id that tells its lines apart.
const ID_SEPARATOR: &str = " #";

/// What one line records.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Change<'a> {
    /// The certificate with this hexadecimal serial number is on the revocation list.
    Revoked { serial: &'a str, client: &'a str },
    /// A command has revoked every certificate that its directory knew of `client`.
    Revocation { client: &'a str },
    /// The replacement of the CAs has reached `stage`. `ca` is the common name of the new client CA.
    Rotation { ca: &'a str, stage: &'a str },
    /// A variable of `kelson.env` was set or deleted.
    Set { variable: &'a str },
    /// A file with credentials has new contents.
    Replaced { file: &'a str },
    /// A certificate of the member is valid until the Unix time `expiry`.
    Renewed { file: &'a str, expiry: i64 },
    /// The member's server certificate has got a further name.
    Named { name: &'a str },
    /// A member was added or moved to `peer_url`, or was removed.
    Member { name: &'a str, peer_url: Option<&'a str> },
    /// `pull` could not read the member's machine, and has derived its files from another member's.
    Derived,
    /// A line of a later release.
    Unknown(&'a str),
}

impl<'a> Change<'a> {
    /// Reads one line.
    pub(crate) fn parse(line: &'a str) -> Self {
        let without_id = line.rsplit_once(ID_SEPARATOR).map_or(line, |(text, _)| text);
        if let Some((serial, client)) = line.strip_prefix("revoked ").and_then(|rest| rest.split_once(" of "))
        {
            return Self::Revoked { serial, client };
        }
        if let Some((ca, stage)) = line.strip_prefix("rotation to ").and_then(|rest| rest.rsplit_once(": ")) {
            return Self::Rotation { ca, stage };
        }
        if let Some(client) = without_id.strip_prefix("revocation of ") {
            return Self::Revocation { client };
        }
        match without_id.split(' ').collect::<Vec<_>>()[..] {
            ["set", variable] => Self::Set { variable },
            ["replaced", file] => Self::Replaced { file },
            ["renewed", file, "until", expiry] => {
                expiry.parse().map_or(Self::Unknown(line), |expiry| Self::Renewed { file, expiry })
            }
            ["named", name] => Self::Named { name },
            ["member", name, "at", peer_url] => Self::Member { name, peer_url: Some(peer_url) },
            ["member", name, "removed"] => Self::Member { name, peer_url: None },
            ["derived"] => Self::Derived,
            _ => Self::Unknown(line),
        }
    }

    /// Returns a line for this change. A change that a later one can reverse gets a random id, because its
    /// repetition must be a new line.
    pub(crate) fn line(self) -> anyhow::Result<String> {
        Ok(match self {
            Self::Revoked { .. }
            | Self::Rotation { .. }
            | Self::Renewed { .. }
            | Self::Named { .. }
            | Self::Unknown(_) => self.to_string(),
            _ => format!("{self}{ID_SEPARATOR}{}", hex(&random::<4>()?)),
        })
    }

    /// Whether one of the two changes can take the place of the other.
    pub(crate) fn has_subject_of(self, other: Change<'_>) -> bool {
        match (self, other) {
            (Self::Set { variable: own }, Change::Set { variable: others })
            | (Self::Replaced { file: own }, Change::Replaced { file: others })
            | (Self::Member { name: own, .. }, Change::Member { name: others, .. }) => own == others,
            (Self::Rotation { .. }, Change::Rotation { .. }) => true,
            _ => false,
        }
    }

    /// Whether the change concerns only the member in whose log it is.
    pub(crate) fn is_of_one_member(self) -> bool {
        matches!(self, Self::Renewed { .. } | Self::Named { .. } | Self::Derived)
    }
}

/// Writes the line without its id.
impl fmt::Display for Change<'_> {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            Self::Revoked { serial, client } => write!(formatter, "revoked {serial} of {client}"),
            Self::Revocation { client } => write!(formatter, "revocation of {client}"),
            Self::Rotation { ca, stage } => write!(formatter, "rotation to {ca}: {stage}"),
            Self::Set { variable } => write!(formatter, "set {variable}"),
            Self::Replaced { file } => write!(formatter, "replaced {file}"),
            Self::Renewed { file, expiry } => write!(formatter, "renewed {file} until {expiry}"),
            Self::Named { name } => write!(formatter, "named {name}"),
            Self::Member { name, peer_url: Some(url) } => write!(formatter, "member {name} at {url}"),
            Self::Member { name, peer_url: None } => write!(formatter, "member {name} removed"),
            Self::Derived => formatter.write_str("derived"),
            Self::Unknown(line) => formatter.write_str(line),
        }
    }
}

/// The lines of one log, the oldest first.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Log(Vec<String>);

impl Log {
    /// Reads the contents of a file.
    pub(crate) fn parse(contents: &[u8]) -> Self {
        let text = String::from_utf8_lossy(contents);
        Self(text.lines().filter(|line| !line.is_empty()).map(str::to_owned).collect())
    }

    /// Returns the log in the directory of `member`; empty if it has none.
    pub(crate) fn read(directory: &Directory, member: &str) -> anyhow::Result<Self> {
        let contents = directory.read_if_present(&format!("{member}/{FILE}"))?;
        Ok(Self::parse(&contents.unwrap_or_default()))
    }

    /// Plans to write the log into the directory of `member`.
    pub(crate) fn write(&self, directory: &mut Directory, member: &str) {
        let path = format!("{member}/{FILE}");
        if !self.0.is_empty() || directory.has(&path) {
            directory.put(&path, self.text());
        }
    }

    /// Returns the contents of the file.
    pub(crate) fn text(&self) -> String {
        self.0.iter().flat_map(|line| [line, "\n"]).collect()
    }

    /// Returns the changes, the oldest first.
    pub(crate) fn changes(&self) -> impl DoubleEndedIterator<Item = Change<'_>> {
        self.0.iter().map(|line| Change::parse(line))
    }

    /// Returns the lines that `other` lacks.
    pub(crate) fn without(&self, other: &Self) -> Self {
        let known: BTreeSet<_> = other.0.iter().collect();
        Self(self.0.iter().filter(|line| !known.contains(line)).cloned().collect())
    }

    /// Returns the lines whose changes are `wanted`.
    pub(crate) fn only(&self, wanted: impl Fn(Change<'_>) -> bool) -> Self {
        Self(self.0.iter().filter(|line| wanted(Change::parse(line))).cloned().collect())
    }

    /// Appends the lines of `other` that this log lacks.
    pub(crate) fn merge(&mut self, other: &Self) {
        self.0.extend(other.without(self).0);
    }

    /// Appends a line for `change`, unless it is there.
    pub(crate) fn record(&mut self, change: Change<'_>) -> anyhow::Result<()> {
        self.merge(&Self(vec![change.line()?]));
        Ok(())
    }

    pub(crate) fn len(&self) -> usize {
        self.0.len()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the changes of a machine's log `installed` that a directory with this log has missed.
    ///
    /// A setting, a file or a member does not count if the directory has a change of its own to it, which the
    /// machine lacks. An operator has asked for that change, so it wins.
    pub(crate) fn missed(&self, installed: &Self) -> Self {
        let undelivered = self.without(installed);
        installed.without(self).only(|change| {
            matches!(change, Change::Rotation { .. })
                || !undelivered.changes().any(|own| own.has_subject_of(change))
        })
    }

    /// Returns the lines about revoked certificates.
    pub(crate) fn revocations(&self) -> Self {
        self.only(|change| matches!(change, Change::Revoked { .. }))
    }

    /// Whether the revocation list that belongs to this log only adds to that of a machine with the log
    /// `installed`. That is not so across a rotation of the CAs, which empties the list.
    pub(crate) fn extends_revocations_of(&self, installed: &Self) -> bool {
        let (undelivered, missed) = (self.without(installed), installed.without(self));
        let mut differences = undelivered.changes().chain(missed.changes());
        !undelivered.revocations().is_empty()
            && missed.revocations().is_empty()
            && !differences.any(|change| matches!(change, Change::Rotation { .. }))
    }

    /// Returns a client that this log revokes, and that the log `installed` does not.
    pub(crate) fn client_not_revoked_in(&self, installed: &Self) -> Option<String> {
        self.without(installed).changes().find_map(|change| match change {
            Change::Revoked { client, .. } => Some(client.to_owned()),
            _ => None,
        })
    }

    /// Returns the last peer URL that the log has for the member `name`. The inner `None` is a removal.
    pub(crate) fn last_place_of(&self, name: &str) -> Option<Option<&str>> {
        self.changes().rev().find_map(|change| match change {
            Change::Member { name: logged, peer_url } if logged == name => Some(peer_url),
            _ => None,
        })
    }

    /// Returns the names of the members whose last change is their removal.
    pub(crate) fn removed_members(&self) -> BTreeSet<String> {
        let names = self.changes().filter_map(|change| match change {
            Change::Member { name, .. } if self.last_place_of(name) == Some(None) => Some(name.to_owned()),
            _ => None,
        });
        names.collect()
    }
}

/// Plans to append one and the same line for `change` to the log of each member.
pub(crate) fn record(directory: &mut Directory, change: Change<'_>) -> anyhow::Result<()> {
    let line = Log(vec![change.line()?]);
    for member in directory.members()? {
        let mut log = Log::read(directory, &member)?;
        log.merge(&line);
        log.write(directory, &member);
    }
    Ok(())
}

/// Plans to append a line for `change` to the log of `member` alone.
pub(super) fn record_for(directory: &mut Directory, member: &str, change: Change<'_>) -> anyhow::Result<()> {
    let mut log = Log::read(directory, member)?;
    log.record(change)?;
    log.write(directory, member);
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_line_is_read_as_it_was_written() {
        for change in [
            Change::Revoked { serial: "0a", client: "an app #1" },
            Change::Revocation { client: "an app #1" },
            Change::Rotation { ca: "kelson-client-ca-1", stage: "bundles" },
            Change::Set { variable: "ETCD_NAME" },
            Change::Replaced { file: "google.json" },
            Change::Renewed { file: "peer.crt", expiry: 7 },
            Change::Named { name: "[fd00::1]" },
            Change::Member { name: "removed", peer_url: Some("https://a:2380") },
            Change::Member { name: "at", peer_url: None },
            Change::Derived,
            Change::Unknown("of a later release"),
        ] {
            assert_eq!(Change::parse(&change.line().unwrap()), change);
        }
    }

    #[test]
    fn a_directorys_own_change_wins_only_for_its_subject() {
        let log = |text: &str| Log::parse(text.as_bytes());
        let installed = log("set A #1\nset B #2\nrotation to x: bundles\n");
        let own = log("set A #3\r\nrotation to y: bundles\r\n");
        assert_eq!(own.missed(&installed), log("set B #2\nrotation to x: bundles\n"));
        assert!(installed.missed(&log("set A #1\n")).is_empty());
    }
}
