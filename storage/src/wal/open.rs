//! Opening the log: takes its lock, then creates the first segment or recovers the existing ones.

use std::io;
use std::path::Path;
use std::sync::Arc;

use parking_lot::Mutex;
use std::collections::VecDeque;

use super::active::Active;
use super::growth::Growth;
use super::reader::Table;
use super::record::State;
use super::recovery::Scope;
use super::segment::{Header, Name};
use super::spares::Spares;
use super::{Recovered, Wal, WalOptions, deleted, newest, recovery};
use crate::disk::{Disk, DiskFile};
use crate::error::Fault;
use crate::mutant;
use crate::revision::LogPosition;

/// Size from which a closed segment can stay unread. A log with smaller ones is read in a fraction of a
/// second.
const UNREAD_FROM_BYTES: u64 = 16 * 1024 * 1024;

impl Wal {
    /// Opens the log in `options.directory`, or creates one there if there is none and `create` is set.
    ///
    /// # Errors
    ///
    /// [`Fault::Unusable`] when there is no log and `create` is not set, when another process has it open,
    /// when it belongs to another member or cluster, or has a newer format; [`Fault::Damaged`] when it is
    /// corrupt; [`Fault::Io`] when the disk fails.
    pub fn open(disk: Arc<dyn Disk>, options: WalOptions, create: bool) -> Result<(Self, Recovered), Fault> {
        let growth = Growth::fixed(options.segment_bytes);
        Self::open_with(disk, options, growth, create, Scope::All)
    }

    /// Opens the log like [`Wal::open`]. New segments have an eighth of `options.segment_bytes` while the log
    /// is short, and reach that size once it fills four of them.
    ///
    /// Large old segments may stay unread until
    /// [`WalReader::verify_unread`](super::WalReader::verify_unread), or until one of their entries is read.
    pub fn open_growing(
        disk: Arc<dyn Disk>,
        options: WalOptions,
        create: bool,
    ) -> Result<(Self, Recovered), Fault> {
        let growth = Growth::up_to(options.segment_bytes);
        let unread_from_bytes = UNREAD_FROM_BYTES;
        Self::open_with(disk, options, growth, create, Scope::Needed { unread_from_bytes })
    }

    /// Opens an existing log like [`Wal::open_growing`], although old segments may be missing. `checkpoint`
    /// is the durable position of the database. The segments after the last gap must continue it, and all
    /// that precedes them is purged.
    ///
    /// # Errors
    /// Those of [`Wal::open`]. If the segments do not continue `checkpoint`, the fault is [`Fault::Damaged`],
    /// and nothing is purged.
    pub fn open_behind(
        disk: Arc<dyn Disk>,
        options: WalOptions,
        checkpoint: LogPosition,
    ) -> Result<(Self, Recovered), Fault> {
        let growth = Growth::up_to(options.segment_bytes);
        Self::open_with(disk, options, growth, false, Scope::Behind(checkpoint))
    }

    pub(super) fn open_with(
        disk: Arc<dyn Disk>,
        mut options: WalOptions,
        growth: Growth,
        create: bool,
        scope: Scope,
    ) -> Result<(Self, Recovered), Fault> {
        options.segment_bytes = growth.max_bytes;
        let directory = options.directory.clone();
        if !create && !Self::try_exists(&*disk, &directory)? {
            return Err(Fault::Unusable {
                path: directory,
                what: "no log found in this directory".to_owned(),
            });
        }
        let found = disk.try_exists(&directory);
        if !found.map_err(|error| Fault::io("look up", &directory, error))? {
            disk.create_directory(&directory).map_err(|error| Fault::io("create", &directory, error))?;
        }
        let lock = lock(&*disk, &directory)?;
        let names = disk.list(&directory).map_err(|error| Fault::io("list", &directory, error))?;
        // The listed names may exist only in the kernel's cache. Make them durable before relying on them.
        disk.sync_directory(&directory).map_err(|error| Fault::io("sync", &directory, error))?;
        let numbers = recovery::segment_numbers(&names);
        if numbers.is_empty() {
            return Self::create(disk, options, growth, lock, &names);
        }
        if !matches!(scope, Scope::Behind(_)) {
            return Self::recover(disk, options, growth, lock, &names, &numbers, scope);
        }
        let (before_gap, numbers) = deleted::split_at_last_gap(&numbers);
        let (mut wal, mut recovered) = Self::recover(disk, options, growth, lock, &names, numbers, scope)?;
        wal.purge_deleted(&mut recovered, before_gap)?;
        Ok((wal, recovered))
    }

    /// Whether there is a log in `directory`.
    ///
    /// # Errors
    /// [`Fault::Io`] if the directory exists and cannot be listed.
    pub fn try_exists(disk: &dyn Disk, directory: &Path) -> Result<bool, Fault> {
        match disk.list(directory) {
            Ok(names) => Ok(!recovery::segment_numbers(&names).is_empty()),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
            Err(error) => Err(Fault::io("list", directory, error)),
        }
    }

    /// Checks that `disk` has the key of every segment in `directory`. It takes no lock and modifies nothing.
    ///
    /// # Errors
    /// [`Fault::MissingKey`], or another fault that [`Wal::open`] would report too.
    pub fn check_keys(disk: &dyn Disk, directory: &Path) -> Result<(), Fault> {
        super::salvage::open_all(disk, directory, &mut None).map(drop)
    }

    fn create(
        disk: Arc<dyn Disk>,
        options: WalOptions,
        growth: Growth,
        lock: Arc<dyn DiskFile>,
        names: &[String],
    ) -> Result<(Self, Recovered), Fault> {
        // The record of a deleted log must be gone before the first segment exists.
        newest::record(&*disk, &options, 1)?;
        let mut spares = Spares::open(Arc::clone(&disk), &options, growth, names, 0, 0)?;
        let spare = spares.take_first()?;
        let header = Header {
            cluster_id: options.cluster_id,
            member_id: options.member_id,
            number: 1,
            generation: spares.next_generation()?,
            sectors: spare.sectors(),
            previous_end: 0,
            previous_crc: 0,
            base: None,
            key: disk.encoding().keys.active_id(),
        };
        let state = State::default();
        let active = Active::create(&*disk, &options, spare, &header, &state)?;
        let mut table = Table::default();
        table.segments.insert(1, Arc::clone(&active.segment));
        let wal = Self {
            key: disk.encoding().keys.active().cloned(),
            disk,
            options,
            _lock: lock,
            table: Arc::new(Mutex::new(table)),
            closed: VecDeque::new(),
            active,
            spares,
            state,
            last_written: None,
            last: None,
            purged: None,
            purged_durably: None,
            pending: Vec::new(),
            pending_bytes: 0,
            failed: false,
        };
        Ok((wal, Recovered::default()))
    }

    fn recover(
        disk: Arc<dyn Disk>,
        options: WalOptions,
        growth: Growth,
        lock: Arc<dyn DiskFile>,
        names: &[String],
        numbers: &[u64],
        scope: Scope,
    ) -> Result<(Self, Recovered), Fault> {
        let replay = newest::check(&options.directory, names, options.member_id)
            .and_then(|()| recovery::replay(&*disk, &options, numbers, scope));
        let replay = replay.map_err(recovery::with_remedy)?;
        let log_bytes = replay.closed.iter().map(|closed| closed.bytes).sum();
        let spares = Spares::open(Arc::clone(&disk), &options, growth, names, replay.generation, log_bytes)?;
        newest::record(&*disk, &options, replay.last.segment.number)?;
        let last = replay.table.last();
        let recovered = Recovered {
            // Mutant: the vote is lost on restart, so the member may vote twice in one term.
            vote: if mutant!("vote-lost-on-restart") { None } else { replay.state.vote.clone() },
            committed: replay.state.committed,
            purged: replay.state.purged,
            last,
            incarnation: replay.state.incarnation,
            tail_cut: replay.tail_cut,
        };
        let mut wal = Self {
            key: disk.encoding().keys.active().cloned(),
            disk,
            options,
            _lock: lock,
            table: Arc::new(Mutex::new(replay.table)),
            closed: replay.closed,
            active: Active::resume(replay.last),
            spares,
            last_written: last,
            last,
            purged: replay.state.purged,
            purged_durably: replay.state.purged,
            state: replay.state,
            pending: Vec::new(),
            pending_bytes: 0,
            failed: false,
        };
        if recovered.tail_cut.is_some() {
            crate::cover!("wal_torn_tail_cut");
            // The next segment's header records where this one ends, which cuts the tail without modifying
            // it.
            wal.roll(0)?;
        } else if wal.is_stale(&wal.active.segment) {
            wal.roll(0)?;
        }
        wal.table.lock().newest_stale = wal.newest_stale();
        Ok((wal, recovered))
    }
}

/// Takes the lock of a log's directory, held until the file closes.
pub(super) fn lock(disk: &dyn Disk, directory: &Path) -> Result<Arc<dyn DiskFile>, Fault> {
    let path = directory.join(Name::LOCK);
    let file = disk.open(&path, true).map_err(|error| Fault::io("create", &path, error))?;
    match file.try_lock() {
        Ok(()) => Ok(file),
        Err(error) if error.kind() == io::ErrorKind::WouldBlock => Err(Fault::Unusable {
            path: directory.to_owned(),
            what: "another process has this log open".to_owned(),
        }),
        Err(error) => Err(Fault::io("lock", &path, error)),
    }
}
