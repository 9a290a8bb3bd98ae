//! [`Encoder`]: the writer's side of compression and encryption, for one database file.

use std::collections::BTreeMap;
use std::sync::Arc;

use redb::WriteTransaction;
use zstd::zstd_safe::{CDict, DDict};

use super::pack::{Frame, Method, Packed, Packer, pack_row};
use super::training::{Choice, Dictionaries, Trainer};
use super::{DICTIONARIES_MAX, Decoder, Dictionary, LEVEL};
use crate::encoding::{Encoding, Key, Purpose};
use crate::error::Fault;
use crate::feature_level::FeatureLevel;
use crate::tables::engine::DICTIONARIES;
use crate::tables::schema::counts::Counts;
use crate::tables::schema::envelope::{self, FileEncoding};
use crate::tables::schema::{dictionary, meta, row};
use crate::tables::{Meta, NewRow, ReadTxn};

/// Most dictionaries of a file that is being built, so that kinds of rows which appear later can still get
/// their own.
const NEW_FILE_DICTIONARIES_MAX: usize = 8;

/// Decides how new rows are stored, and keeps the [`FileEncoding`] of the newest commit.
pub(in crate::tables) struct Encoder {
    file: FileEncoding,
    decoder: Arc<Decoder>,
    /// The member's setting.
    may_compress: bool,
    /// Whether rows are compressed at any feature level.
    ignores_level: bool,
    /// Whether the write in progress, or else the newest one, compresses.
    compresses: bool,
    active_dictionary: Option<Arc<CDict<'static>>>,
    /// The content of each dictionary of the file, so that an earlier one can become active again.
    contents: BTreeMap<u8, Vec<u8>>,
    dictionaries_max: usize,
    /// Whether rows that are still to come may need a dictionary that no row needs so far.
    keeps_unused: bool,
    /// The values of the dictionaries that the table lacks.
    unwritten: Vec<(u8, Vec<u8>)>,
    trainer: Trainer,
    packer: Packer,
}

/// All that is needed to compress and encrypt one batch, so that this can happen without the write lock.
pub(in crate::tables) struct Packing {
    packer: Packer,
    compresses: bool,
    dictionary: Option<(u8, Arc<CDict<'static>>)>,
    key: Option<(u8, Arc<Key>)>,
}

impl Packing {
    /// Returns the stored form of each of `rows`.
    pub(in crate::tables) fn pack(&mut self, rows: &[NewRow]) -> Vec<Packed> {
        let method = Method {
            compresses: self.compresses,
            dictionary: self.dictionary.as_ref().map(|(number, dictionary)| (*number, &**dictionary)),
            key: self.key.as_ref().map(|(slot, key)| (*slot, key)),
        };
        self.packer.pack(rows, method)
    }
}

impl Encoder {
    /// Returns the encoder of a new file.
    pub(in crate::tables) fn new(encoding: &Encoding) -> Self {
        let decoder = Decoder {
            slots: vec![encoding.keys.active().cloned()],
            ..Decoder::of_state(encoding.keys.clone())
        };
        Self {
            file: FileEncoding::new(encoding.keys.active_id(), false),
            decoder: Arc::new(decoder),
            may_compress: encoding.compresses,
            ignores_level: false,
            compresses: false,
            active_dictionary: None,
            contents: BTreeMap::new(),
            dictionaries_max: NEW_FILE_DICTIONARIES_MAX,
            keeps_unused: false,
            unwritten: Vec::new(),
            trainer: Trainer::new(false),
            packer: Packer::default(),
        }
    }

    /// Loads and verifies the keys and dictionaries of the commit `newest`.
    pub(in crate::tables) fn load(encoding: &Encoding, newest: &ReadTxn) -> Result<Self, Fault> {
        let (meta, _, mut file) = newest.state_and_encoding()?;
        let active = encoding.keys.active_id();
        if !file.slots.contains(&active) {
            file.slots.push(active);
        }
        let slot = file.slots.iter().position(|slot| *slot == active);
        file.active_slot = slot.and_then(|slot| slot.try_into().ok()).expect("slots are bounded");
        let find = |slot: &Option<_>| slot.map(|id| encoding.keys.find(id, newest.path())).transpose();
        let mut decoder = Decoder::of_state(encoding.keys.clone());
        decoder.slots = file.slots.iter().map(find).collect::<Result<_, _>>()?;
        let (mut active_dictionary, mut contents) = (None, BTreeMap::new());
        for &number in file.dictionaries.keys() {
            let corrupt = || newest.damaged_dictionary(number);
            let content = newest.dictionary(&decoder, number)?.content;
            let digested = DDict::try_create(&content).ok_or_else(corrupt)?;
            decoder.dictionaries.insert(number, Arc::new(digested));
            if number == file.active_dictionary {
                active_dictionary = Some(Arc::new(CDict::try_create(&content, LEVEL).ok_or_else(corrupt)?));
            }
            contents.insert(number, content);
        }
        let mut encoder = Self {
            file,
            decoder: Arc::new(decoder),
            trainer: Trainer::new(active_dictionary.is_some()),
            active_dictionary,
            contents,
            dictionaries_max: DICTIONARIES_MAX,
            ..Self::new(encoding)
        };
        encoder.begin(&meta);
        Ok(encoder)
    }

    /// Sets the most dictionaries, so that a test can write a file as an earlier release did.
    #[cfg(test)]
    pub(super) fn allow_dictionaries(&mut self, count: usize) {
        self.dictionaries_max = count;
    }

    /// Compresses rows whatever the feature level is, if the member's setting allows it.
    pub(in crate::tables) fn ignore_level(&mut self) {
        self.ignores_level = true;
    }

    /// Returns the decoder for the rows that have been written so far.
    pub(in crate::tables) fn decoder(&self) -> Arc<Decoder> {
        Arc::clone(&self.decoder)
    }

    /// Starts a write that ends in the state `meta`.
    ///
    /// Below level 3 rows stay plain, unless a restore has already compressed the file. So an adoption does
    /// not spend its downtime on compression, which a rewrite then makes up for.
    pub(in crate::tables) fn begin(&mut self, meta: &Meta) {
        let is_allowed = meta.feature_level() >= FeatureLevel::Three || self.file.compressed_rows > 0;
        self.compresses = self.may_compress && (self.ignores_level || is_allowed);
    }

    /// Returns the stored form of each of `rows`. It may first choose another dictionary for them.
    pub(in crate::tables) fn pack(&mut self, rows: &[NewRow]) -> Vec<Packed> {
        let mut packing = self.begin_packing(rows);
        let packed = packing.pack(rows);
        self.end_packing(packing, rows, &packed);
        packed
    }

    /// As [`Encoder::pack`], for a new file that is filled from another database. A row that has a frame is
    /// not compressed again. The frames' `dictionaries` must precede all rows, and the last becomes active.
    pub(in crate::tables) fn pack_received(
        &mut self,
        dictionaries: Vec<Dictionary>,
        rows: &[NewRow],
        frames: Vec<Option<Frame>>,
    ) -> Vec<Packed> {
        assert_eq!(rows.len(), frames.len(), "each row has its place in `frames`");
        if !self.compresses {
            return self.pack(rows);
        }
        for dictionary in dictionaries {
            self.keeps_unused = true;
            self.add_dictionary(dictionary);
        }
        let plain = rows.iter().zip(&frames).filter(|(_, frame)| frame.is_none());
        let mut packed = self.pack(&Vec::from_iter(plain.map(|(row, _)| row.clone()))).into_iter();
        let key = self.active_key();
        let key = Some(self.file.active_slot).zip(key.as_ref());
        let pack = |((revision, row), frame): (&NewRow, Option<Frame>)| match frame {
            Some(_) => pack_row(*revision, row, frame, key),
            None => packed.next().expect("each row without a frame was packed"),
        };
        rows.iter().zip(frames).map(pack).collect()
    }

    /// Chooses how `rows` are stored. Until they are written, only rows that were packed earlier may be
    /// written, and only one further batch may begin. Their dictionary could otherwise be deleted as unused.
    pub(in crate::tables) fn begin_packing(&mut self, rows: &[NewRow]) -> Packing {
        self.file.has_skipped_rows |= !self.compresses && !rows.is_empty();
        if self.compresses {
            self.choose_dictionary(rows);
        }
        Packing {
            packer: std::mem::take(&mut self.packer),
            compresses: self.compresses,
            dictionary: Some(self.file.active_dictionary).zip(self.active_dictionary.clone()),
            key: Some(self.file.active_slot).zip(self.active_key()),
        }
    }

    /// Records that `packing` has turned `rows` into `packed`.
    pub(in crate::tables) fn end_packing(&mut self, packing: Packing, rows: &[NewRow], packed: &[Packed]) {
        if packing.compresses {
            let plain = rows.iter().map(|(_, row)| row.kv.len() as u64).sum();
            self.trainer.record(plain, packed.iter().map(|row| row.payload.len() as u64).sum());
        }
        self.packer = packing.packer;
    }

    fn active_key(&self) -> Option<Arc<Key>> {
        self.decoder.slots[usize::from(self.file.active_slot)].clone()
    }

    /// Offers `rows` to the trainer, and activates the dictionary that it chooses, if it chooses one.
    fn choose_dictionary(&mut self, rows: &[NewRow]) {
        let dictionaries = Dictionaries {
            contents: &self.contents,
            active: self.file.active_dictionary,
            has_room: self.contents.len() < self.dictionaries_max,
        };
        match self.trainer.offer(rows, dictionaries) {
            Some(Choice::New(content)) => {
                let number = (1..=u8::MAX).find(|number| !self.file.dictionaries.contains_key(number));
                self.add_dictionary(Dictionary {
                    number: number.expect("dictionaries are bounded"),
                    content,
                });
            }
            Some(Choice::Existing(number)) => {
                if let Some(compressing) = CDict::try_create(&self.contents[&number], LEVEL) {
                    self.file.active_dictionary = number;
                    self.active_dictionary = Some(Arc::new(compressing));
                }
            }
            None => {}
        }
    }

    fn add_dictionary(&mut self, Dictionary { number, mut content }: Dictionary) {
        let Some((compressing, decompressing)) =
            CDict::try_create(&content, LEVEL).zip(DDict::try_create(&content))
        else {
            return;
        };
        self.contents.insert(number, content.clone());
        if let Some(key) = self.active_key() {
            key.seal(Purpose::Dictionary, (0, number.into()), &[], &mut content);
        }
        self.unwritten.push((number, dictionary::encode(number, self.file.active_slot, &content)));
        Arc::make_mut(&mut self.decoder).dictionaries.insert(number, Arc::new(decompressing));
        self.file.dictionaries.insert(number, 0);
        self.file.active_dictionary = number;
        self.active_dictionary = Some(Arc::new(compressing));
    }

    /// Counts the row with the table value `value` as added (`change` 1) or removed (`change` -1).
    pub(in crate::tables) fn count(&mut self, value: &[u8], change: i64) {
        if let Some(compressed) = row::head_of(value).and_then(|head| head.compressed) {
            self.file.compressed_rows = self.file.compressed_rows.saturating_add_signed(change);
            if let Some(rows) = self.file.dictionaries.get_mut(&compressed.dictionary) {
                *rows = rows.saturating_add_signed(change);
            }
        }
    }

    /// Ends a write: stores its new dictionaries, deletes the unused ones, and returns the state record.
    pub(in crate::tables) fn finish(
        &mut self,
        transaction: &WriteTransaction,
        meta: &Meta,
        counts: Counts,
    ) -> Result<Vec<u8>, redb::Error> {
        for (number, value) in self.unwritten.drain(..) {
            transaction.open_table(DICTIONARIES)?.insert(number, value.as_slice())?;
        }
        if !self.compresses && self.active_dictionary.take().is_some() {
            self.file.active_dictionary = 0;
            self.trainer = Trainer::new(false);
        }
        let is_unused = |(number, rows): &(&u8, &u64)| **rows == 0 && **number != self.file.active_dictionary;
        let unused = self.file.dictionaries.iter().filter(is_unused).filter(|_| !self.keeps_unused);
        for number in Vec::from_iter(unused.map(|(number, _)| *number)) {
            transaction.open_table(DICTIONARIES)?.remove(number)?;
            self.file.dictionaries.remove(&number);
            self.contents.remove(&number);
            Arc::make_mut(&mut self.decoder).dictionaries.remove(&number);
        }
        Ok(match self.is_plain() {
            true => meta::encode(meta, counts),
            false => envelope::encode(meta, counts, &self.file, self.active_key().as_deref()),
        })
    }

    /// Whether the state record needs no envelope.
    fn is_plain(&self) -> bool {
        !self.compresses && self.file.is_plain()
    }

    /// Whether the newest write compressed its rows.
    pub(in crate::tables) fn compresses(&self) -> bool {
        self.compresses
    }

    /// Whether the file may hold data that is not encrypted as the keyring asks.
    pub(in crate::tables) fn has_stale_keys(&self) -> bool {
        self.file.slots.len() > 1
    }

    /// Whether the file's compression or encryption differs from the member's settings.
    pub(in crate::tables) fn needs_rewrite(&self) -> bool {
        let differs = match self.compresses {
            true => self.file.has_skipped_rows,
            false => self.file.compressed_rows > 0,
        };
        differs || self.has_stale_keys()
    }
}
