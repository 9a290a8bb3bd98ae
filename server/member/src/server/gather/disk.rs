//! Reads the facts about the data directory for the startup decision. It needs no encryption keys. Every call
//! blocks.
//!
//! To *claim* a directory means to create and lock Kelson's files in it. That must not happen while it holds
//! etcd's data or an unfinished operation, so those cases are recognized first, by [`before_claim`].

use std::sync::Arc;

use kelson_migration::{adoption, restore};
use kelson_raft::offline::{self, Records};
use kelson_shared::config::Config;
use kelson_shared::data::data_dir::{DataDir, is_bbolt};
use kelson_shared::data::marks::Marks;
use kelson_storage::error::Fault;
use kelson_storage::mutant;

use crate::server::decision::{Data, Disk, Evidence, Mark, Token};

/// Returns the facts about a directory that must not be claimed yet, or `None` for any other directory. It
/// changes nothing.
pub(in crate::server) fn before_claim(config: &Config) -> Option<Disk> {
    let (mut cluster, has_member) =
        (Evidence::None, config.data_dir.join("member").symlink_metadata().is_ok());
    let data = if let Err(fault) = restore::refuse_unfinished(&config.data_dir) {
        Data::Unusable(fault.to_string())
    } else if is_bbolt(&adoption::etcd_paths(config).0).unwrap_or(false) {
        // If the lookup failed, this branch is skipped, and the claim reports the error.
        Data::Etcd
    } else if has_member || !adoption::has_kept_files(config) {
        return None;
    } else if adoption::is_staged(config) {
        Data::HalfAdopted
    } else {
        cluster = Evidence::Adopted;
        Data::None
    };
    Some(Disk {
        data,
        mark: None,
        cluster,
        has_own_instance: false,
        is_due_to_rejoin: false,
        token: Token::UsedOrAbsent,
    })
}

/// Returns the facts of a claimed directory.
pub(in crate::server) fn claimed(config: &Config, data_dir: &DataDir) -> Result<Disk, Fault> {
    let marks = Marks::of(config);
    let is_used = data_dir.recorded().is_some_and(|recorded| recorded.started);
    let cluster = match adoption::has_kept_files(config) {
        true => Evidence::Adopted,
        false if marks.is_cluster_known()? => Evidence::Reported,
        false => Evidence::None,
    };
    let instance = config.self_add.as_ref().map(|self_add| marks.has_instance(&self_add.instance));
    let token = match (&config.restored, marks.token()?) {
        (None, _) => Token::UsedOrAbsent,
        (Some(given), Some(seen)) if *given == seen.value && seen.has_resumed => Token::UsedOrAbsent,
        (Some(given), Some(seen)) if *given == seen.value => Token::Recorded,
        (Some(_), _) => Token::New,
    };
    Ok(Disk {
        data: if is_used { Data::Used } else { Data::None },
        mark: if is_used { mark(config)? } else { None },
        // Mutant: a waiting member bootstraps a cluster when its peer stops responding.
        cluster: if mutant!("waiter-bootstraps") { Evidence::None } else { cluster },
        has_own_instance: instance.transpose()? == Some(true),
        is_due_to_rejoin: false,
        token,
    })
}

/// Returns the mark of a recorded removal, if the flags let the member return under a new id. Otherwise the
/// decision has nothing to choose: the node refuses to start, unless it is forced.
fn removal(config: &Config) -> Result<Option<Mark>, Fault> {
    let flags = super::flags(config);
    Ok(match Marks::of(config).removal()? {
        Some(removal) if removal.was_empty && flags.joins() => {
            Some(Mark::RefusedEmpty(Fault::Removed.to_string()))
        }
        Some(_) if flags.has_instance && !flags.forces => Some(Mark::Removed),
        _ => None,
    })
}

/// Returns the member's records of its own and its peers' earlier runs. They are empty if they cannot be
/// read.
pub(in crate::server) fn records(config: &Config) -> Records {
    offline::records(Arc::new(config.disk()), &config.data_dir).unwrap_or_default()
}

/// Returns the problem that an earlier run recorded in the directory, if there is one.
fn mark(config: &Config) -> Result<Option<Mark>, Fault> {
    let (disk, member) = (Arc::new(config.disk()), config.data_dir.join("member"));
    if let Some(mark) = removal(config)? {
        return Ok(Some(mark));
    }
    match offline::refuse_outvoted(disk.clone(), &config.data_dir) {
        Err(fault @ Fault::Unusable { .. }) => return Ok(Some(Mark::Diverged(fault.to_string()))),
        other => other?,
    }
    let records = match offline::records(disk, &config.data_dir) {
        Err(fault @ Fault::Damaged { .. }) => return Ok(Some(Mark::Unreadable(fault.to_string()))),
        other => other?,
    };
    let mark = match records {
        Records { was_empty: true, .. } => Mark::RefusedEmpty,
        Records { is_old_copy: true, .. } => Mark::OldCopy,
        _ => Mark::OtherHistory,
    };
    Ok((records.refusal).map(|refusal| mark(format!("{}: {refusal}", member.display()))))
}
