//! Decides for one value whether a machine gets the cluster directory's. No I/O.
//!
//! The hosts record which values have been deployed, so a command can tell a new edit from an outdated copy
//! of the cluster directory. This is what happens to a value in which the copy differs from a host:
//!
//! | The copy's value | `apply` | `replace` | `recover` and `restore` |
//! |---|---|---|---|
//! | is new | deploys it | deploys it to the replaced member | leave it to `apply`, unless it is a new data or WAL directory |
//! | was deployed last, and the host has missed it | deploys it | deploys it | deploy it |
//! | was replaced by a later value | refuses | keeps the host's | keep the host's |
//! | was rolled back, because a member failed with it | tries it again | keeps the host's | keep the host's |
//! | differs from an edit on the host | deploys it | keeps the host's | keep the host's |
//!
//! A command that would keep the host's value refuses instead if that is impossible or unsafe: if the host
//! was reinstalled, or if the value is the data or WAL directory.
//! `--allow-revert` and `--set` deploy an earlier value on purpose. No flag reverts a revocation, a renewed
//! certificate or a change of the members.

use super::record::Standing;

/// Why a machine gets the whole cluster directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Occasion {
    /// `apply`, which rolls a bad value back.
    Apply,
    /// `replace` or `add`, which put one member at risk.
    Replace,
    /// `recover` or `restore`, which start all members at once.
    Recover,
    /// The machine has no value that it could keep.
    Install,
}

/// A value in which the cluster directory differs from a machine.
#[derive(Clone, Copy, Debug)]
pub(super) struct Difference {
    /// That of the directory's value.
    pub standing: Standing,
    /// Whether the command line asks for the directory's value.
    pub is_meant: bool,
    /// Whether no line has the directory's value, and the copy may be older than the record.
    pub may_predate_record: bool,
    /// Whether someone has edited the value on the machine.
    pub is_edited_on_machine: bool,
    /// Whether the value says where the data is.
    pub is_place: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    Deploy,
    Keep,
    Refuse(Doubt),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Doubt {
    Superseded,
    MayPredateRecord,
    Failed,
}

pub(super) fn verdict(occasion: Occasion, difference: Difference) -> Verdict {
    let Difference { standing, is_meant, is_place, .. } = difference;
    let is_new = !standing.is_current && !standing.is_superseded;
    let doubt = match occasion {
        _ if standing.is_superseded && !is_meant => Some(Doubt::Superseded),
        Occasion::Apply => None,
        _ if standing.has_failed => Some(Doubt::Failed),
        _ => (difference.may_predate_record && !is_meant).then_some(Doubt::MayPredateRecord),
    };
    match (occasion, doubt) {
        (Occasion::Apply | Occasion::Install, None) => Verdict::Deploy,
        (Occasion::Apply | Occasion::Install, Some(doubt)) => Verdict::Refuse(doubt),
        // The machine's place may be a disk that has failed, so neither place is a safe choice.
        (_, Some(doubt)) if is_place => Verdict::Refuse(doubt),
        (_, Some(_)) => Verdict::Keep,
        (_, None) if is_meant || (is_place && is_new) => Verdict::Deploy,
        (_, None) if difference.is_edited_on_machine => Verdict::Keep,
        (Occasion::Recover, None) if is_new => Verdict::Keep,
        (_, None) => Verdict::Deploy,
    }
}
