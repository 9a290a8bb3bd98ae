//! Recovery: opens or creates the WAL and the database, and checks that they belong together.
//!
//! The log may end after the database's position, in which case openraft replays the committed entries. It
//! may end before it only after a snapshot installation, or if a quorum committed entries that this member
//! had not synced. Any other gap means that acknowledged entries are missing, and the member refuses to
//! start.
//!
//! `copy.rs` handles a directory that was restored, and `force.rs` and `survey.rs` handle
//! `--force-new-cluster`. After either, `raise.rs` raises the revision, and `history_copy.rs` keeps the
//! history that this discards. `agreement.rs` makes restored voters wait for each other first. `replica.rs`
//! refuses `--replica` on a directory that was forced.

mod agreement;
mod copy;
mod force;
mod full_disk;
mod history_copy;
mod opened;
mod progress;
mod raise;
mod replay;
mod replica;
mod survey;

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use kelson_storage::error::Fault;
use kelson_storage::revision::LogPosition;
use kelson_storage::snapshot;
use kelson_storage::store::{Opening, Store, StoreOptions};
use kelson_storage::tables::Tables;
use kelson_storage::wal::{Recovered, Wal, WalEntry, WalOptions};
use openraft::EntryPayload;
use openraft::entry::RaftEntry;
use tokio::time::Instant;

use self::agreement::Intent;
pub use self::agreement::missing_revision;
pub use self::force::forced_mark;
use self::force::{Survivor, force_and_raise, force_new_cluster};
pub(super) use self::history_copy::complete as complete_history_copy;
pub(super) use self::opened::Opened;
use self::progress::ProgressLog;
pub use self::raise::request_raise;
pub(super) use self::replay::Replay;
use crate::codec::{decode_membership, payload_bytes};
use crate::config::NodeConfig;
use crate::environment::Environment;
use crate::error::replacement_steps;
use crate::log::{open_wal, open_without_old_files};
use crate::network::transport::Listener;
use crate::runtime::executor::Blocked;
use crate::type_config::{Entry, Membership, PeerNode, log_id};

/// Opens the data directory off the runtime. It bootstraps a founding member's if that is new, and forces a
/// new cluster on request, unless the other members object. `listeners` are this member's peer ports.
pub(super) async fn recover(
    environment: &Environment,
    config: &NodeConfig,
    listeners: &mut [Box<dyn Listener>],
) -> Result<Opened, Blocked> {
    let executor = &environment.executor;
    let owned = || (environment.clone(), config.clone());
    let opening = {
        let (environment, config) = owned();
        executor.blocking(move || {
            let mut opened = open(environment.clone(), &config, config.joined)?;
            if opened.is_new && !config.joined {
                bootstrap(&mut opened, &config)?;
            } else if config.force_new_cluster {
                let survivor = Survivor::of(&opened, &config)?;
                return Ok((opened, Some(survivor), None));
            } else if config.has_replica_flag {
                replica::refuse_only_voter(&opened, &config)?;
            }
            let intent = raise::Request::of(&environment, &config).intent(&opened)?;
            Ok((opened, None, intent))
        })
    };
    let (opened, survivor, intent) = opening.await?;
    let transport = &*environment.transport;
    let forced = match survivor {
        Some(survivor) => {
            Some((survey::objection_to(&survivor, config, transport, listeners).await, survivor))
        }
        None => None,
    };
    let finishing = |agreed| {
        let (environment, config) = owned();
        executor.blocking(move || finish(opened, &environment, &config, forced, agreed))
    };
    let Some(intent) = intent else {
        return finishing(None).await;
    };
    let raising = async {
        let is_agreed = intent.agree(config, transport).await.map_err(Blocked::Fault)?;
        finishing(is_agreed.then(|| intent.clone())).await
    };
    tokio::select! {
        biased;
        opened = raising => opened,
        never = intent.announce(config, listeners) => never,
    }
}

/// Changes the directory as the start requires. `forced` has the peers' objection to a forced start, and its
/// survivor. `agreed` is the raise of a restored copy. It blocks.
fn finish(
    mut opened: Opened,
    environment: &Environment,
    config: &NodeConfig,
    forced: Option<(Option<String>, Survivor)>,
    agreed: Option<Intent>,
) -> Result<Opened, Fault> {
    let mark = forced_mark(environment.disk.clone(), &config.data_dir);
    let reopen = || open(environment.clone(), config, config.joined);
    let request = raise::Request::of(environment, config);
    if let Some((objection, survivor)) = forced {
        survivor.check(&mark, objection, config.id)?;
        survivor.check_urls(config.id, &config.advertised_urls);
        let revision = match survivor.must_raise(&opened, &mark, config)? || request.is_open(&opened)? {
            true => raise::choose_revision(&opened, environment, config, survivor.last)?,
            false => None,
        };
        copy::begin_restore(&mut opened, environment, config, config.adopted.is_some())?;
        survivor.announce(config);
        if let Some(revision) = revision {
            let term_before_restore = opened.term_before_restore;
            force_and_raise(opened, environment, config, survivor, revision)?;
            opened = Opened { term_before_restore, ..reopen()? };
        } else {
            force_new_cluster(&mut opened, config, survivor)?;
        }
        request.withdraw()?;
    } else {
        opened = request.carry_out(opened, agreed, reopen)?;
        copy::begin_restore(&mut opened, environment, config, config.adopted.is_some())?;
        raise::enter_term(&mut opened, environment, config)?;
    }
    if config.force_new_cluster {
        mark.replace(b"")?;
    } else {
        mark.remove()?;
    }
    opened.history_copies = history_copy::resume(&environment.disk, config, &opened.store);
    Ok(opened)
}

/// Opens the WAL and the database, or creates them if neither exists. It blocks.
///
/// A WAL without its database, or a used database without its WAL, is refused: the member would return
/// without the votes and entries that it has acknowledged. `joined` says that the member was added to
/// a running cluster.
fn open(environment: Environment, config: &NodeConfig, joined: bool) -> Result<Opened, Fault> {
    let disk = environment.disk;
    let database = config.database();
    let log_directory = config.log_directory();
    let snapshots = parent(&database);
    for directory in [snapshots, &log_directory] {
        disk.create_directory(directory)
            .map_err(|source| Fault::io("create directory", directory, source))?;
    }
    snapshot::remove_leftovers(disk.as_ref(), snapshots)?;
    // The previous process may have renamed a received database without syncing the directory. Recovery may
    // purge the log for that database. A power loss would then bring back the old database without its
    // entries.
    disk.sync_directory(snapshots).map_err(|source| Fault::io("sync directory", snapshots, source))?;
    let has_database = Tables::try_exists(disk.as_ref(), &database)?;
    let has_log = Wal::try_exists(disk.as_ref(), &log_directory)?;
    let store_options = StoreOptions { database: database.clone(), cache: config.cache() };
    if has_log && !has_database {
        return Err(unusable(
            &database,
            format!(
                "database file of the backend is missing; put it back, or {}",
                replacement_steps(config.id)
            ),
        ));
    }
    let options = WalOptions {
        directory: log_directory.clone(),
        cluster_id: config.cluster_id,
        member_id: config.id,
        segment_bytes: environment.wal_segment_bytes,
    };
    if has_log {
        full_disk::delete_spares(&*disk, &log_directory)?;
    }
    let open_log = || open_wal(disk.clone(), options.clone(), !has_log);
    let began = Instant::now();
    // An existing log is read concurrently. A new log is created only once the database has been accepted, or
    // the next startup would no longer notice that the log was missing.
    let progress = ProgressLog::new(began);
    let open_store = || Store::open_observed(disk.clone(), store_options, &|step| progress.observe(step));
    let (store, log) = environment.executor.both(open_store, || has_log.then(open_log));
    let store = store?;
    log_opening(store.opening(), began.elapsed());
    check_owner(&store, config, joined)?;
    if !has_log && store.applied().is_some() {
        return Err(unusable(
            &log_directory,
            format!(
                "the log is missing although the database has been used; put it back, or {}",
                replacement_steps(config.id)
            ),
        ));
    }
    let (mut wal, mut recovered) = log
        .unwrap_or_else(open_log)
        .or_else(|fault| open_without_old_files(fault, disk.clone(), options.clone(), || store.applied()))?;
    // A log may end before the database in two cases: it has announced that snapshot, or it has lost only
    // entries that were never synced. Otherwise it may have lost acknowledged entries and votes, and this
    // member could help to elect a leader that lacks a committed write.
    if let Some(upto) = store.applied()
        && recovered.last < Some(upto)
        && (recovered.committed == Some(upto) || has_all_it_held(&recovered, &store))
    {
        follow(&mut wal, &mut recovered, upto)?;
    }
    if recovered.last < store.applied() {
        return Err(unusable(
            &log_directory,
            format!(
                "the log ends at {:?}, before what the database holds ({:?}): its newest segments are missing; put \
                 them back, or {}",
                recovered.last,
                store.applied(),
                replacement_steps(config.id)
            ),
        ));
    }
    if let Some((path, offset, bytes)) = &recovered.tail_cut {
        tracing::warn!(path = %path.display(), offset, bytes, "cut a torn tail that was never acknowledged");
    }
    if recovered.last > store.applied() {
        kelson_storage::cover!("start_replays_entries");
    }
    full_disk::shrink_log(&*disk, &options, &mut wal, &mut recovered, store.applied())?;
    // A member that has only voted is not new either, because it has already taken part in a cluster.
    let is_new = recovered.last.is_none() && recovered.vote.is_none() && store.applied().is_none();
    Ok(Opened {
        wal,
        recovered,
        store,
        is_new,
        term_before_restore: None,
        end_before_raise: None,
        history_copies: Vec::new(),
    })
}

/// Writes the first entry of a new log: the initial membership, at term 0 and index 0 on every founding
/// member.
///
/// openraft's `initialize` writes the same entry but also starts an election. A member with an empty
/// directory must not campaign before it is admitted ([`crate::amnesia`]).
fn bootstrap(opened: &mut Opened, config: &NodeConfig) -> Result<(), Fault> {
    let nodes = config.bootstrap.iter().map(|member| {
        let urls = member.peer_urls.clone();
        (member.id, PeerNode { urls: urls.into(), wants_vote: false })
    });
    let nodes: BTreeMap<u64, PeerNode> = nodes.collect();
    if !nodes.contains_key(&config.id) {
        let what = format!("cannot bootstrap the cluster: member {:x} is not one of its members", config.id);
        return Err(unusable(&config.data_dir, what));
    }
    let position = LogPosition { term: 0, index: 0 };
    let entry = Entry::new(log_id(position), EntryPayload::Membership(Membership::from(nodes)));
    let payload = payload_bytes(&entry);
    opened.wal.append(&WalEntry { position, payload })?;
    opened.wal.flush(true)?;
    opened.recovered.last = Some(position);
    Ok(())
}

fn log_opening(opening: &Opening, took: Duration) {
    let Opening { from_index_file, unfit, rows, keys } = opening;
    if let Some(why) = unfit {
        tracing::warn!(why, "did not use the index file, and read all rows instead");
    }
    tracing::info!(keys, rows, from_index_file, ?took, "opened the database");
}

/// Whether the log still has every entry that was durable when the checkpoint was written.
///
/// The database can be ahead of such a log. A quorum can commit an entry that this member has not synced, and
/// this member can checkpoint it just before a power loss. It has never acknowledged that entry.
fn has_all_it_held(recovered: &Recovered, store: &Store) -> bool {
    recovered.last.map_or(0, |last| last.index) >= store.log_end()
}

/// Empties a log that ends before the database, so that its next entry follows `upto`. Each discarded entry
/// is either reflected in the database or was never committed.
fn follow(wal: &mut Wal, recovered: &mut Recovered, upto: LogPosition) -> Result<(), Fault> {
    tracing::info!(end = ?recovered.last, state = ?upto, "the database is ahead of the log; the log resumes at its position");
    // The purge alone would keep a former leader's uncommitted entries at indexes above `upto`.
    wal.truncate_after(recovered.purged)?;
    wal.purge(upto)?;
    wal.flush(true)?;
    recovered.purged = Some(upto);
    recovered.last = Some(upto);
    Ok(())
}

/// Refuses the database of a removed member, and one from another cluster.
///
/// The log names its cluster and its member, but the database only lists members. That of a joiner lacks this
/// member until it has applied its own addition.
fn check_owner(store: &Store, config: &NodeConfig, joined: bool) -> Result<(), Fault> {
    if store.reader().is_removed(config.id) {
        return Err(Fault::Removed);
    }
    let database = config.database();
    let Some((_, encoded)) = store.membership() else {
        return Ok(());
    };
    let membership = decode_membership(encoded)
        .map_err(|error| Fault::damaged(&database, 0, format!("membership: {error}")))?;
    if joined || membership.get_node(&config.id).is_some() {
        return Ok(());
    }
    let members: Vec<String> = membership.nodes().map(|(id, _)| format!("{id:x}")).collect();
    Err(unusable(
        &database,
        format!(
            "the database belongs to a cluster of members {}, and this is member {:x}; restore the member's own, or \
             {}",
            members.join(", "),
            config.id,
            replacement_steps(config.id)
        ),
    ))
}

/// Returns the directory that contains `path`.
pub(super) fn parent(path: &Path) -> &Path {
    path.parent().unwrap_or(Path::new("."))
}

/// Returns a fault stating that `path` cannot be used, and why.
pub(super) fn unusable(path: &Path, what: String) -> Fault {
    Fault::Unusable { path: path.to_owned(), what }
}

#[cfg(test)]
mod tests;
