//! [`ReadTxn`]: a read transaction, which sees the tables as of one commit and verifies the records that it
//! returns.

use std::ops::{Bound, ControlFlow, RangeInclusive};
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use redb::{OwnedRange, ReadOnlyTable, ReadableDatabase, ReadableTable, TableError};

use super::block::file::BlockFile;
use super::codec::{Decoder, Dictionary};
use super::engine::bulk_read::{BulkReader, BulkScan};
use super::engine::{
    DICTIONARIES, Engine, LEASES, META, PIECES, PieceKey, REVISIONS, RevisionKey, STATE, fault,
};
use super::schema::counts::Counts;
use super::schema::envelope::{self, FileEncoding};
use super::schema::lease::{self, LeaseRow};
use super::schema::meta::Meta;
use super::schema::overflow;
use super::schema::row::{self, Entry, Row, RowSize, Stored};
use crate::encoding::COMPRESSED_BYTES_MAX;
use crate::error::Fault;
use crate::revision::Revision;
use crate::sys::budget;

type RevisionTable = ReadOnlyTable<RevisionKey, &'static [u8]>;
type PieceTable = ReadOnlyTable<PieceKey, &'static [u8]>;
type LeaseTable = ReadOnlyTable<i64, &'static [u8]>;
type DictionaryTable = ReadOnlyTable<u8, &'static [u8]>;
type MetaTable = ReadOnlyTable<&'static str, &'static [u8]>;

/// The tables as one commit left them. While it is held, the pages of that commit are not reused.
pub(crate) struct ReadTxn {
    file: Arc<BlockFile>,
    revisions: RevisionTable,
    /// A database of format 1 has none before its first write by this version.
    pieces: Option<PieceTable>,
    leases: LeaseTable,
    meta: MetaTable,
    /// Missing until the first dictionary is written.
    dictionaries: Option<DictionaryTable>,
    pub(super) decoder: Arc<Decoder>,
    /// The reader of the newest durable commit, if this is that commit or has only appended rows to it.
    pub(super) bulk: Option<Arc<BulkReader>>,
    /// Keeps redb open after a rewrite has replaced its file. It is last, so that it outlives the tables.
    pub(super) engine: Arc<Engine>,
}

impl ReadTxn {
    /// The newest commit, whose keys and dictionaries `decoder` has.
    pub(super) fn newest(engine: &Arc<Engine>, decoder: Arc<Decoder>) -> Result<Self, Fault> {
        let (database, file) = (&engine.database, &engine.file);
        let open = || -> Result<_, redb::Error> {
            let transaction = database.begin_read()?;
            let pieces = match transaction.open_table(PIECES) {
                Err(TableError::TableDoesNotExist(_)) => None,
                opened => Some(opened?),
            };
            let dictionaries = match transaction.open_table(DICTIONARIES) {
                Err(TableError::TableDoesNotExist(_)) => None,
                opened => Some(opened?),
            };
            Ok(Self {
                file: file.clone(),
                revisions: transaction.open_table(REVISIONS)?,
                pieces,
                leases: transaction.open_table(LEASES)?,
                meta: transaction.open_table(META)?,
                dictionaries,
                decoder,
                bulk: None,
                engine: Arc::clone(engine),
            })
        };
        open().map_err(|error| fault(file, error))
    }

    /// The database file.
    pub(super) fn path(&self) -> &Path {
        self.file.path()
    }

    /// Returns the verified dictionary `number`, whose key `decoder` has.
    pub(super) fn dictionary(&self, decoder: &Decoder, number: u8) -> Result<Dictionary, Fault> {
        let found = self.dictionaries.as_ref().map_or(Ok(None), |table| table.get(number));
        let found = found.map_err(|error| fault(&self.file, error))?;
        let content = found.and_then(|value| decoder.open_dictionary(number, value.value()));
        Ok(Dictionary { number, content: content.ok_or_else(|| self.damaged_dictionary(number))? })
    }

    /// Returns all dictionaries. The active one is the last.
    pub(crate) fn dictionaries(&self) -> Result<Vec<Dictionary>, Fault> {
        let (_, _, file) = self.state_and_encoding()?;
        let mut numbers = Vec::from_iter(file.dictionaries.into_keys());
        numbers.sort_by_key(|number| *number == file.active_dictionary);
        numbers.into_iter().map(|number| self.dictionary(&self.decoder, number)).collect()
    }

    /// The state that the tables hold, and how much of it there is.
    pub(crate) fn state(&self) -> Result<(Meta, Counts), Fault> {
        self.state_and_encoding().map(|(meta, counts, _)| (meta, counts))
    }

    /// As [`ReadTxn::state`], with the way in which the rows are stored.
    pub(super) fn state_and_encoding(&self) -> Result<(Meta, Counts, FileEncoding), Fault> {
        let record = self
            .meta
            .get(STATE)
            .map_err(|error| fault(&self.file, error))?
            .ok_or_else(|| self.damaged("the state record is missing"))?;
        envelope::decode(record.value(), &self.decoder.keyring, self.path())
    }

    /// The row of one revision.
    pub(crate) fn row(&self, revision: Revision) -> Result<Option<Row>, Fault> {
        self.with_value(revision, |value| self.row_in(revision, value))
    }

    /// Hands those rows of `revisions` that the bulk reader finds to `found`; see [`BulkReader::rows`].
    pub(super) fn look_up_in_bulk(
        &self,
        revisions: &[Revision],
        found: impl FnMut(usize, Row),
    ) -> Result<(), Fault> {
        (self.bulk.as_ref()).map_or(Ok(()), |bulk| bulk.rows(&self.decoder, revisions, found))
    }

    /// Returns the size of the row of one revision. It reads neither overflow pages nor the record, and
    /// relies on the checksum of the row's block.
    pub(crate) fn row_size(&self, revision: Revision) -> Result<Option<RowSize>, Fault> {
        self.with_value(revision, |value| row::size_of_row(value).ok_or_else(|| self.damaged_row(revision)))
    }

    /// Fills in each of `sizes` that is `None` with the size of the row at the same place in `revisions`, if
    /// that row exists.
    pub(crate) fn fill_row_sizes(
        &self,
        revisions: &[Revision],
        sizes: &mut [Option<RowSize>],
        bypasses_cache: bool,
    ) -> Result<(), Fault> {
        let mut places = Vec::from_iter((0..sizes.len()).filter(|place| sizes[*place].is_none()));
        if let Some(bulk) = &self.bulk
            && bypasses_cache
            && places.len() >= super::ANNOUNCED_ROWS_MIN
        {
            places.sort_unstable_by_key(|place| revisions[*place]);
            let ascending = Vec::from_iter(places.iter().map(|place| revisions[*place]));
            bulk.sizes(&ascending, |found, size| sizes[places[found]] = Some(size))?;
        }
        for place in places {
            if sizes[place].is_none() {
                sizes[place] = self.row_size(revisions[place])?;
            }
        }
        Ok(())
    }

    /// Returns how many of the first `revisions`, which are sorted, it takes to reach `bytes` in overflow
    /// pages. That is all of them if they have fewer bytes there.
    pub(crate) fn rows_within_overflow(&self, revisions: &[Revision], bytes: usize) -> Result<usize, Fault> {
        let (Some(pieces), [first, .., last]) = (&self.pieces, revisions) else {
            return Ok(revisions.len());
        };
        let [first, last] = [first, last].map(|revision| overflow::key(&revision.to_bytes(), 0));
        let between = pieces.range(&first..=&last);
        let any = between.and_then(|mut between| between.next().transpose());
        if any.map_err(|error| fault(&self.file, error))?.is_none() {
            return Ok(revisions.len());
        }
        let mut sum = 0;
        for (count, revision) in (1..).zip(revisions) {
            sum += self.with_value(*revision, |value| Ok(row::bytes_in_pieces(value)))?.unwrap_or(0);
            if sum >= bytes {
                return Ok(count);
            }
        }
        Ok(revisions.len())
    }

    /// Calls `read` with the table value of the row of `revision`, if there is one.
    pub(super) fn with_value<T>(
        &self,
        revision: Revision,
        read: impl FnOnce(&[u8]) -> Result<T, Fault>,
    ) -> Result<Option<T>, Fault> {
        if self.file.must_not_wait() {
            // Mutant: a row that is not cached counts as absent.
            if crate::mutant!("uncached-row-as-absent") {
                return Ok(None);
            }
            return Err(budget::give_up(self.path()));
        }
        match self.revisions.get(&revision.to_bytes()) {
            Ok(found) => found.map(|value| read(value.value())).transpose(),
            Err(error) => Err(fault(&self.file, error)),
        }
    }

    /// Returns the row of `revision` that has the table value `value`, verified and decoded.
    pub(super) fn row_in(&self, revision: Revision, value: &[u8]) -> Result<Row, Fault> {
        self.decode(revision, self.stored(&revision.to_bytes(), value)?)
    }

    /// Decrypts and decompresses a row.
    fn decode(&self, revision: Revision, stored: Stored<'_>) -> Result<Row, Fault> {
        self.decoder.row(revision, stored, None).ok_or_else(|| self.undecodable(revision))
    }

    /// The row with this key and value, as it is stored.
    fn stored<'a>(&self, key: &[u8; Revision::ENCODED_BYTES], value: &'a [u8]) -> Result<Stored<'a>, Fault> {
        let row = match row::decode_entry(key, value) {
            Some(Entry::Whole(row)) => Some(row),
            Some(Entry::InPieces(mut row)) => {
                let range = overflow::key(key, 0)..overflow::key(key, row.pieces());
                if let Some(pieces) = &self.pieces {
                    let found =
                        pieces.range(&range.start..&range.end).map_err(|error| fault(&self.file, error))?;
                    for (number, found) in (0..).zip(found) {
                        let (_, content) = found.map_err(|error| fault(&self.file, error))?;
                        // One that is not the row's own fails its checksum.
                        let _ = row.put(number, content.value());
                    }
                }
                row.finish()
            }
            None => None,
        };
        row.ok_or_else(|| self.damaged_row(Revision::from_bytes(*key)))
    }

    /// The rows from `from` on. Having counted all of them, it fails if there were not as many as had been
    /// written.
    pub(crate) fn rows(self: &Arc<Self>, from: Revision) -> Result<Rows, Fault> {
        let expected = match from {
            Revision { main: 0, sub: 0 } => Some(self.state()?.1.rows),
            _ => None,
        };
        Ok(Rows {
            bulk: self.bulk.as_ref().map(|bulk| Box::new(BulkScan::new(bulk, from))),
            rest: Bound::Included(from.to_bytes()),
            range: None,
            tables: self.clone(),
            found: 0,
            expected,
            zeros: None,
        })
    }

    /// Calls `visit` with the value of each row from `from` on, until it breaks. The value is not verified,
    /// and lacks the row's overflow pages.
    pub(super) fn for_each_row_value(
        &self,
        from: Revision,
        mut visit: impl FnMut(Revision, &[u8]) -> ControlFlow<()>,
    ) -> Result<(), Fault> {
        let mut rest = Bound::Included(from.to_bytes());
        if let Some(bulk) = &self.bulk {
            let mut scan = BulkScan::new(bulk, from);
            while let Some((key, value)) = scan.next_value()? {
                if visit(Revision::from_bytes(key), value).is_break() {
                    return Ok(());
                }
                rest = Bound::Excluded(key);
            }
        }
        let mut scan = || -> Result<(), redb::StorageError> {
            let rest = (rest.as_ref(), Bound::Unbounded);
            for entry in self.revisions.range_owned(rest)? {
                let (key, value) = entry?;
                if visit(Revision::from_bytes(*key.value()), value.value()).is_break() {
                    break;
                }
            }
            Ok(())
        };
        scan().map_err(|error| fault(&self.file, error))
    }

    /// All leases, by id. Fails like [`ReadTxn::rows`].
    pub(crate) fn leases(self: &Arc<Self>) -> Result<Leases, Fault> {
        Ok(Leases { expected: Some(self.state()?.1.leases), ..self.leases_in(i64::MIN..=i64::MAX)? })
    }

    /// The leases with these `ids`, by id. Such a scan cannot detect a missing lease.
    pub(super) fn leases_in(self: &Arc<Self>, ids: RangeInclusive<i64>) -> Result<Leases, Fault> {
        let range = self.leases.range_owned(ids).map_err(|error| fault(&self.file, error))?;
        Ok(Leases { tables: self.clone(), range, found: 0, expected: None })
    }

    fn check_count(&self, what: &str, found: u64, expected: u64) -> Result<(), Fault> {
        if found == expected {
            return Ok(());
        }
        Err(self.damaged(&format!("found {found} {what}, expected {expected}")))
    }

    /// The row of this revision is not what was written.
    pub(super) fn damaged_row(&self, revision: Revision) -> Fault {
        self.damaged(&format!("row {revision} fails its checksum"))
    }

    pub(super) fn damaged_dictionary(&self, number: u8) -> Fault {
        self.damaged(&format!("dictionary {number} is missing or corrupt"))
    }

    fn undecodable(&self, revision: Revision) -> Fault {
        self.damaged(&format!("row {revision} cannot be decrypted or decompressed"))
    }

    fn damaged(&self, what: &str) -> Fault {
        Fault::damaged(self.file.path(), 0, what)
    }
}

/// Rows in history order. After an error it must not be asked again.
pub(crate) struct Rows {
    /// Yields the rows first, as far as it can.
    bulk: Option<Box<BulkScan>>,
    /// Where the rows begin that `bulk` has not yielded.
    rest: Bound<[u8; Revision::ENCODED_BYTES]>,
    /// Yields those rows, once `bulk` has ended.
    range: Option<OwnedRange<RevisionKey, &'static [u8]>>,
    tables: Arc<ReadTxn>,
    found: u64,
    /// How many there must be in the end, if the range is the whole table.
    expected: Option<u64>,
    /// What stands in for the records after [`Rows::lengths_only`].
    zeros: Option<Bytes>,
}

impl Rows {
    /// Yields zeros of the right length in place of each record other than a tombstone's, which saves
    /// decoding it. Checksums are still verified.
    pub(crate) fn lengths_only(mut self) -> Self {
        self.zeros = Some(Bytes::new());
        self
    }

    /// The next row; none behind the last one.
    pub(crate) fn next(&mut self) -> Result<Option<(Revision, Row)>, Fault> {
        self.next_within(usize::MAX)
    }

    /// As [`Rows::next`], but a row whose record exceeds `bytes_max` ends the scan without being decoded.
    pub(super) fn next_within(&mut self, bytes_max: usize) -> Result<Option<(Revision, Row)>, Fault> {
        let mut zeros = self.zeros.take();
        let row = self.read_next(bytes_max, |tables, revision, stored| {
            Self::decode(tables, &mut zeros, revision, stored)
        });
        self.zeros = zeros;
        row
    }

    /// Writes the table value of the next row into `value`, without encryption and without overflow pages. A
    /// compressed row stays so. Returns the row's revision.
    pub(crate) fn next_value(&mut self, value: &mut Vec<u8>) -> Result<Option<Revision>, Fault> {
        self.read_next(usize::MAX, |tables, revision, stored| {
            let stored =
                tables.decoder.decrypt(revision, stored).ok_or_else(|| tables.undecodable(revision))?;
            row::encode_whole(revision, &stored, value);
            Ok(revision)
        })
    }

    /// Passes the next row to `read`, after verifying its checksum.
    fn read_next<T>(
        &mut self,
        bytes_max: usize,
        read: impl FnOnce(&ReadTxn, Revision, Stored<'_>) -> Result<T, Fault>,
    ) -> Result<Option<T>, Fault> {
        let is_too_large = |size: Option<RowSize>| size.is_some_and(|size| size.kv_bytes > bytes_max);
        let tables = &self.tables;
        if let Some(bulk) = &mut self.bulk {
            if is_too_large(bulk.next_size()?) {
                return Ok(None);
            }
            if let Some((revision, stored)) = bulk.next()? {
                self.found += 1;
                self.rest = Bound::Excluded(revision.to_bytes());
                return read(tables, revision, stored).map(Some);
            }
            self.bulk = None;
        }
        let range = match &mut self.range {
            Some(range) => range,
            unopened @ None => {
                let rest = (self.rest.as_ref(), Bound::Unbounded);
                let range = tables.revisions.range_owned(rest);
                unopened.insert(range.map_err(|error| fault(&tables.file, error))?)
            }
        };
        let Some(entry) = range.next() else {
            tables.check_count("rows", self.found, self.expected.unwrap_or(self.found))?;
            return Ok(None);
        };
        let (key, value) = entry.map_err(|error| fault(&tables.file, error))?;
        self.found += 1;
        if is_too_large(row::size_of_row(value.value())) {
            return Ok(None);
        }
        let stored = tables.stored(key.value(), value.value())?;
        read(tables, Revision::from_bytes(*key.value()), stored).map(Some)
    }

    /// Decodes `stored`, unless `zeros` stand in for its record.
    fn decode(
        tables: &ReadTxn,
        zeros: &mut Option<Bytes>,
        revision: Revision,
        stored: Stored<'_>,
    ) -> Result<(Revision, Row), Fault> {
        let length = stored.head.plain_bytes(stored.payload.len());
        let row = match zeros {
            Some(zeros) if !stored.head.tombstone && length <= COMPRESSED_BYTES_MAX => {
                if zeros.len() < length {
                    *zeros = vec![0; length].into();
                }
                stored.head.with_kv(zeros.slice(..length))
            }
            _ => tables.decode(revision, stored)?,
        };
        Ok((revision, row))
    }
}

/// Leases by id. After an error it must not be asked again.
pub(crate) struct Leases {
    range: OwnedRange<i64, &'static [u8]>,
    tables: Arc<ReadTxn>,
    found: u64,
    /// The number of leases that the scan must find, if it covers the whole table.
    expected: Option<u64>,
}

impl Leases {
    /// The next lease and its checkpoint; none behind the last one.
    pub(crate) fn next(&mut self) -> Result<Option<(LeaseRow, Option<i64>)>, Fault> {
        let Some(entry) = self.range.next() else {
            self.tables.check_count("leases", self.found, self.expected.unwrap_or(self.found))?;
            return Ok(None);
        };
        let (id, value) = entry.map_err(|error| fault(&self.tables.file, error))?;
        let id = id.value();
        self.found += 1;
        match lease::decode(id, value.value()) {
            Some(lease) => Ok(Some(lease)),
            None => Err(self.tables.damaged(&format!("lease {id} fails its checksum"))),
        }
    }
}
