//! [`NewRevision`]: the revision at which a restored cluster starts.
//!
//! The revision must be equal on all members, whose commands run at different times.
//! It must also be above every revision that
//! clients have seen, including those of an earlier restore from the same file, of which the file knows
//! nothing. Only a clock that is read once gives both: by the operator for `--new-revision`, or by the
//! restore of a single member.
//!
//! `--bump-revision N --mark-compacted` gives the snapshot's revision plus `N`, as with `etcdutl`. A second
//! restore of the same snapshot therefore needs a larger `N` to end up above the first.

use clap::{ArgAction, Args};
use kelson_shared::base::clock::wall_time;
use kelson_shared::config::bootstrap::Bootstrap;
use kelson_shared::config::flags::quantity;
use kelson_storage::etcd::{Database, Rewrite};
use kelson_storage::revision::{LONG_REVISION, checked_recovery_revision, clock_revision};

use crate::common::output::CommandError;
use crate::common::values::{Sourced, WithSource};

/// The flags that raise the revision of a restored cluster, or roll its data back.
#[derive(Args)]
pub(super) struct RevisionFlags {
    // The formula is that of `clock_revision`: 100,000 revisions per second since the start of 2026.
    /// Start at this revision and compact there, so that clients list again. Compute it once for all members:
    /// $(( ($(date +%s) - 1767225600) * 100000 )).
    #[arg(long, value_name = "N", value_parser = quantity::unsigned)]
    new_revision: Option<u64>,
    /// Raise the revision by this much instead, as etcdutl does. Needs --mark-compacted.
    #[arg(long, value_name = "N", value_parser = quantity::unsigned)]
    bump_revision: Option<u64>,
    /// Compact at the raised revision.
    #[arg(long, action = ArgAction::SetTrue, value_parser = WithSource(quantity::boolean))]
    mark_compacted: Sourced<bool>,
    /// Drop all changes after this revision. Always raises the revision and compacts.
    #[arg(long, value_name = "N", value_parser = quantity::unsigned)]
    to_revision: Option<u64>,
    /// Keep the snapshot's revision and history, as etcdutl does. Safe only if no client has seen a change
    /// that the snapshot lacks.
    #[arg(long)]
    keep_revision: bool,
}

/// What the [`RevisionFlags`] ask for.
#[derive(Clone, Copy, Debug)]
pub(super) struct NewRevision {
    target: Target,
    to_revision: Option<u64>,
}

#[derive(Clone, Copy, Debug)]
enum Target {
    /// `--new-revision`.
    Absolute(u64),
    /// `--bump-revision`.
    Relative(u64),
    /// Neither flag.
    ByClock,
}

impl NewRevision {
    /// Reads the revision flags; `None` for `--keep-revision`.
    pub(crate) fn of(flags: &RevisionFlags) -> Result<Option<Self>, CommandError> {
        let RevisionFlags { new_revision: new, bump_revision: bump, to_revision, .. } = *flags;
        let marks_compacted = flags.mark_compacted.value;
        let declines_bump_or_compaction =
            bump == Some(0) || (!marks_compacted && flags.mark_compacted.is_given());
        let refuse = |text: &str| Err(CommandError::syntax(text));
        if flags.keep_revision {
            return match new.or(bump.filter(|bump| *bump > 0)).or(to_revision) {
                None if !marks_compacted => Ok(None),
                _ => refuse("--keep-revision excludes the flags that change the revision"),
            };
        }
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
            (_, _, Some(_)) => Target::ByClock,
            (_, None | Some(0), _) if !marks_compacted => Target::ByClock,
            _ => return refuse("--bump-revision and --mark-compacted must be given together"),
        };
        Ok(Some(Self { target, to_revision }))
    }

    /// Fails if the flags name a revision that is not above `archived`, the highest in the archive that
    /// `source` is from. The advice is also above `old_revision`.
    pub(crate) fn check_above_archive(
        self,
        source: &Database,
        archived: u64,
        old_revision: u64,
    ) -> Result<(), CommandError> {
        let revision = match self.target {
            Target::Absolute(revision) => revision,
            Target::Relative(bump) => source.newest()?.0.saturating_add(bump),
            Target::ByClock => return Ok(()),
        };
        if revision > archived {
            return Ok(());
        }
        let advice = match checked_recovery_revision(unix_microseconds(), old_revision) {
            Ok(safe) => format!("pass --new-revision={safe}"),
            Err(clock) => clock.to_string(),
        };
        Err(CommandError::Failed(format!(
            "the new revision must be above {archived}, the highest in the archive, or clients may keep stale caches; \
             {advice}"
        )))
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
            Target::ByClock => {
                let (snapshot_revision, _) = source.newest()?;
                let (now, known) = (unix_microseconds(), snapshot_revision.max(old_revision));
                let revision = checked_recovery_revision(now, known).map_err(|clock| {
                    CommandError::Failed(format!("cannot choose the new revision: {clock}"))
                })?;
                // Several members would read the clock at different times, and so start at different
                // revisions.
                if cluster.members.len() > 1 {
                    let alternative = match self.to_revision {
                        Some(_) => "",
                        None => {
                            ". If no client has seen a change that the snapshot lacks, pass --keep-revision on every member instead"
                        }
                    };
                    return Err(CommandError::Failed(format!(
                        "the members must agree on a revision above all that clients have seen: pass \
                         --new-revision={revision}, with this same value on every member{alternative}"
                    )));
                }
                (revision - snapshot_revision, revision == clock_revision(now, known))
            }
        };
        let to_revision = self.to_revision;
        Ok(RevisionPlan { rewrite: Rewrite { bump, to_revision }, is_absolute })
    }
}

/// How a restore changes the revisions of one snapshot.
#[derive(Clone, Copy)]
pub(crate) struct RevisionPlan {
    pub rewrite: Rewrite,
    /// Whether a clock or the operator has chosen the new revision, so that a later restore can be above it.
    pub is_absolute: bool,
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

/// Returns the Unix time in microseconds. Only the wall clock orders two restores from one file.
pub fn unix_microseconds() -> u64 {
    u64::try_from(wall_time().as_micros()).unwrap_or(0)
}
