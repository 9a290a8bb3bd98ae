//! [`RevisionFlags`]: the revision at which a restored cluster starts.
//!
//! The revision must be equal on all members, whose commands run at different times.
//! It must also be above every revision that
//! clients have seen, including those of an earlier restore from the same file, of which the file knows
//! nothing. Only a clock that is read once gives both: by the operator for `--new-revision`, or by the
//! restore of a single member.

use kelson_storage::etcd::{Database, Rewrite};

use crate::common::arguments::Arguments;
use crate::common::output::CommandError;
use kelson_member::base::clock::wall_time;
use kelson_member::config::bootstrap::Bootstrap;

/// Revisions that a rollback without a clock leaves for the writes of the snapshot's cluster, and for those
/// of each other rollback. That covers a week at 1,600 per second.
const GAP: u64 = 1_000_000_000;

/// The first revision with 15 digits. Lua's JSON library writes numbers with 14, so its clients would compare
/// and watch with rounded revisions.
pub(super) const LONG_REVISION: u64 = 100_000_000_000_000;

/// The Unix time at which [`clock_revision`] is 0, in microseconds: the start of 2026 in UTC.
const EPOCH_MICROSECONDS: u64 = 1_767_225_600_000_000;

/// The flags that raise the revision of a restored cluster, or roll its data back.
#[derive(Clone, Copy, Debug)]
pub(super) struct RevisionFlags {
    target: Target,
    to_revision: Option<u64>,
}

#[derive(Clone, Copy, Debug)]
enum Target {
    /// `--new-revision`.
    Absolute(u64),
    /// `--bump-revision`.
    Relative(u64),
    /// `--to-revision` alone, with its value.
    Derived(u64),
}

impl RevisionFlags {
    /// Reads the revision flags; `None` if they keep the snapshot's revision and history.
    pub(crate) fn parse(arguments: &Arguments) -> Result<Option<Self>, CommandError> {
        let new = arguments.number("new-revision")?;
        let bump = arguments.number("bump-revision")?;
        let to_revision = arguments.number("to-revision")?;
        let marks_compacted = arguments.is_set("mark-compacted")?;
        let declines_bump_or_compaction =
            bump == Some(0) || (!marks_compacted && arguments.is_given("mark-compacted"));
        let refuse = |text: &str| Err(CommandError::syntax(text));
        let target = match (new, bump, to_revision) {
            (_, _, Some(0)) => return refuse("--to-revision must be at least 1"),
            (Some(_), Some(_), _) => return refuse("--new-revision and --bump-revision exclude each other"),
            (_, _, Some(_)) if declines_bump_or_compaction => {
                return refuse(
                    "--to-revision always bumps and compacts the revision, or clients would keep stale caches",
                );
            }
            (Some(_), ..) if declines_bump_or_compaction => {
                return refuse("--new-revision always compacts the revision");
            }
            (Some(new), ..) => Target::Absolute(new),
            (_, Some(bump @ 1..), _) if marks_compacted || to_revision.is_some() => Target::Relative(bump),
            (_, _, Some(to_revision)) => Target::Derived(to_revision),
            (_, None | Some(0), _) if !marks_compacted => return Ok(None),
            _ => return refuse("--bump-revision and --mark-compacted must be given together"),
        };
        Ok(Some(Self { target, to_revision }))
    }

    /// Returns the change to `source` for a member of `cluster`. `old_revision` is the revision of the data
    /// that the restore replaces.
    pub(crate) fn resolve(
        self,
        source: &Database,
        cluster: &Bootstrap,
        old_revision: u64,
    ) -> Result<RevisionPlan, CommandError> {
        let (bump, is_absolute) = match self.target {
            Target::Relative(bump) => (bump, false),
            Target::Absolute(revision) => {
                let (snapshot_revision, _) = source.newest()?;
                if revision <= snapshot_revision {
                    return Err(CommandError::Failed(format!(
                        "--new-revision must be above {snapshot_revision}, the revision of the snapshot, and above all that \
                         clients have seen{}",
                        higher_revision_hint(snapshot_revision)
                    )));
                }
                (revision - snapshot_revision, true)
            }
            Target::Derived(to_revision) => {
                let (snapshot_revision, _) = source.newest()?;
                let revision_by_clock =
                    clock_revision(unix_microseconds(), snapshot_revision.max(old_revision));
                // Several members would read the clock at different times, and so start at different
                // revisions.
                let can_use_clock = cluster.members.len() == 1 && revision_by_clock > snapshot_revision;
                if can_use_clock {
                    (revision_by_clock - snapshot_revision, true)
                } else {
                    let dropped_revisions = snapshot_revision.saturating_sub(to_revision);
                    (derived_bump(dropped_revisions, cluster.cluster_id), false)
                }
            }
        };
        let to_revision = self.to_revision;
        Ok(RevisionPlan {
            rewrite: Rewrite { bump, to_revision },
            is_absolute,
        })
    }
}

/// How a restore changes the revisions of one snapshot.
#[derive(Clone, Copy)]
pub(crate) struct RevisionPlan {
    pub rewrite: Rewrite,
    /// Whether a clock or the operator has chosen the new revision, so that a later restore can be above it.
    pub is_absolute: bool,
}

/// Returns the bump of a rollback by `dropped_revisions`, from what all members know. Each target has a range
/// of its own, which is higher the further back it is. The cluster id, and so the token, selects a place
/// within that range.
fn derived_bump(dropped_revisions: u64, cluster_id: u64) -> u64 {
    dropped_revisions
        .saturating_mul(2 * GAP)
        .saturating_add(GAP + cluster_id % GAP)
}

/// Returns what to add to the refusal of a revision that is not above `floor`.
pub(super) fn higher_revision_hint(floor: u64) -> &'static str {
    match floor {
        LONG_REVISION.. => {
            "; a cluster with revisions of more than 14 digits must keep using `date +%s000000`"
        }
        _ => "",
    }
}

/// Returns the revision for a restore at the Unix time `microseconds`. It rises by 100,000 per second, which
/// is faster than a cluster's, and has 14 digits until 2057. If `floor`, the cluster's revision so far, has
/// more digits, the result is `microseconds` itself.
pub fn clock_revision(microseconds: u64, floor: u64) -> u64 {
    match floor {
        LONG_REVISION.. => microseconds,
        _ => microseconds.saturating_sub(EPOCH_MICROSECONDS) / 10,
    }
}

/// Returns the Unix time in microseconds. Only the wall clock orders two restores from one file.
pub fn unix_microseconds() -> u64 {
    u64::try_from(wall_time().as_micros()).unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_clock_has_fourteen_digits_until_2057_and_never_falls_below_a_longer_revision() {
        let start_of_2057 = 2_745_532_800_000_000;
        assert!(clock_revision(start_of_2057, 1) < LONG_REVISION);
        assert_eq!(clock_revision(EPOCH_MICROSECONDS + 1_000_000, 1), 100_000);
        assert_eq!(clock_revision(0, 1), 0);
        assert_eq!(clock_revision(start_of_2057, EPOCH_MICROSECONDS), start_of_2057);
    }
}
