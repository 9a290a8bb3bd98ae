//! Which releases may run in one cluster: only adjacent ones. No I/O.

use std::io;

use kelson_proto::peer;
use kelson_storage::snapshot::Version;

use super::peer_status::RELEASE_CHARS_MAX;

/// This release.
pub const RELEASE: &str = env!("CARGO_PKG_VERSION");

/// The oldest release that a peer may run.
pub const PREVIOUS_RELEASE: &str = "0.11.0";

/// The release of a peer whose hello names none.
const UNNAMED_RELEASE: &str = "0.10.0 or earlier";

/// Words that only the refusal of an older peer has.
pub const REFUSAL_WORDS: &str = "a cluster may mix only adjacent releases";

/// Returns the major and the minor number of `release`.
fn series(release: &str) -> Option<(u64, u64)> {
    let mut numbers = release.split('.').map(str::parse);
    Some((numbers.next()?.ok()?, numbers.next()?.ok()?))
}

/// Whether `release` is a version from before [`PREVIOUS_RELEASE`].
pub fn is_too_old(release: &str) -> bool {
    series(release).is_some_and(|own| Some(own) < series(PREVIOUS_RELEASE))
}

/// Returns the newest version of the snapshot stream that a member of `release` reads.
pub(crate) fn snapshot_version(release: &str) -> Version {
    if series(release) >= Some((0, 12)) { Version::StoredRows } else { Version::PlainRows }
}

/// Whether the versions `one` and `other` show that a release lies between them.
pub fn skips_a_release(one: &str, other: &str) -> bool {
    let both = series(one).zip(series(other));
    both.is_some_and(|(one, other)| one.0 == other.0 && one.1.abs_diff(other.1) > 1)
}

/// The error of a connection to a member whose release is too old. Start scripts act on etcd's texts about
/// mismatched ids, so the message must have none of those. The status page cuts it at 256 bytes.
#[derive(Debug, thiserror::Error)]
#[error(
    "{peer} runs Kelson {release} and {own} runs {RELEASE}, but {REFUSAL_WORDS}. Run {PREVIOUS_RELEASE} on all members \
     first, or stop them all and start them on {RELEASE}. See docs/changes.md#upgrade"
)]
pub struct OlderPeer {
    /// The cluster of the older member.
    pub cluster_id: u64,
    pub(crate) release: String,
    /// How the message names the older member.
    pub(crate) peer: String,
    /// How the message names this member.
    pub(crate) own: String,
}

impl OlderPeer {
    /// Returns the refusal of the member that sent `hello`, if its release is too old.
    pub(crate) fn that_sent(hello: &peer::Hello) -> Option<Self> {
        let release = if hello.release.is_empty() { UNNAMED_RELEASE } else { &hello.release };
        is_too_old(release).then(|| Self {
            cluster_id: hello.cluster_id,
            release: release.chars().take(RELEASE_CHARS_MAX).collect(),
            peer: format!("member {:x}", hello.from),
            own: "this member".to_owned(),
        })
    }

    /// Returns the refusal in `error`, if it is one. Unlike other errors, it proves that the member runs.
    pub fn of(error: &io::Error) -> Option<&Self> {
        error.get_ref()?.downcast_ref()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_previous_release_is_the_one_before_this() {
        assert!(series(PREVIOUS_RELEASE) < series(RELEASE));
        assert!(!skips_a_release(PREVIOUS_RELEASE, RELEASE));
    }

    #[test]
    fn only_a_version_before_the_previous_release_is_too_old() {
        for release in ["0.1.0", "0.9.0", "0.9.12-rc.1", UNNAMED_RELEASE] {
            assert!(is_too_old(release), "{release}");
        }
        for release in [PREVIOUS_RELEASE, RELEASE, "0.100.0", "1.0.0", "", "0", "unknown"] {
            assert!(!is_too_old(release), "{release}");
        }
    }

    #[test]
    fn only_a_release_that_reads_stored_rows_gets_them() {
        assert_eq!(["0.11.0", "0.11.9", ""].map(snapshot_version), [Version::PlainRows; 3]);
        assert_eq!([RELEASE, "0.100.0", "1.0.0"].map(snapshot_version), [Version::StoredRows; 3]);
    }

    #[test]
    fn patch_releases_and_neighbors_skip_nothing() {
        for (one, other, skips) in [
            ("0.9.0", "0.11.0", true),
            ("0.12.1", "0.10.3", true),
            ("0.10.0", "0.10.7", false),
            ("0.11.4", "0.10.0", false),
            ("0.11.0", "1.0.0", false),
            ("0.11.0", "", false),
        ] {
            assert_eq!(skips_a_release(one, other), skips, "{one} {other}");
        }
    }
}
