//! Versions 5 and 7 of the state record, for a database that is compressed or encrypted. They wrap a plain
//! record, and add the [`FileEncoding`]. Both have the same layout, and version 7 is written.
//!
//! ```text
//! Value: crc32 u32 | version u32 | list of key slots: optional key id u64 | active slot u8 | applied index u64 | body
//! Body:  the wrapped record, as bytes | has skipped rows u8 | compressed rows u64 | active dictionary u8 |
//!        list of dictionaries: number u8, rows u64
//! ```
//!
//! The body is encrypted if the active slot has a key, and its tag then covers the fields after the CRC.

use std::collections::BTreeMap;
use std::path::Path;

use super::counts::Counts;
use super::fields::{Fields, PutFields};
use super::meta::{self, BadMeta, Meta};
use crate::encoding::{KEYS_MAX, Key, KeyId, Keyring, Purpose};
use crate::error::Fault;

/// The newest version of the state record.
const FORMAT_VERSION: u32 = 7;

/// The earlier version, which is only read.
const EARLIER_FORMAT_VERSION: u32 = 5;

/// How the rows of one database file are stored.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::tables) struct FileEncoding {
    /// Every key that the file has been written with; `None` stands for plaintext. Free pages may hold data
    /// of any of them, so only a new file has fewer.
    pub slots: Vec<Option<KeyId>>,
    /// The slot of new data.
    pub active_slot: u8,
    /// Whether rows were written while compression was off.
    pub has_skipped_rows: bool,
    pub compressed_rows: u64,
    /// The dictionary of new rows; 0 for none.
    pub active_dictionary: u8,
    /// The number of rows that need each dictionary.
    pub dictionaries: BTreeMap<u8, u64>,
}

impl FileEncoding {
    /// Returns that of a file without compressed rows that has only been written with `key`.
    pub(in crate::tables) fn new(key: Option<KeyId>, has_rows: bool) -> Self {
        Self {
            slots: vec![key],
            active_slot: 0,
            has_skipped_rows: has_rows,
            compressed_rows: 0,
            active_dictionary: 0,
            dictionaries: BTreeMap::new(),
        }
    }

    /// Whether the file has neither compressed rows nor encrypted data.
    pub(in crate::tables) fn is_plain(&self) -> bool {
        self.slots == [None] && self.compressed_rows == 0
    }
}

/// Returns the record of version 7. `key` is that of the active slot.
pub(in crate::tables) fn encode(
    meta: &Meta,
    counts: Counts,
    file: &FileEncoding,
    key: Option<&Key>,
) -> Vec<u8> {
    let index = meta.applied.map_or(0, |at| at.index);
    let mut head = Vec::new();
    head.put_u32(FORMAT_VERSION);
    head.put_list(&file.slots, |head, slot| head.put_optional(*slot, |head, id| head.put_u64(id.0)));
    head.push(file.active_slot);
    head.put_u64(index);
    let mut body = Vec::new();
    body.put_bytes(&meta::encode(meta, counts));
    body.push(u8::from(file.has_skipped_rows));
    body.put_u64(file.compressed_rows);
    body.push(file.active_dictionary);
    body.put_list(&Vec::from_iter(&file.dictionaries), |body, (number, rows)| {
        body.push(**number);
        body.put_u64(**rows);
    });
    if let Some(key) = key {
        key.seal(Purpose::State, (index, 0), &head, &mut body);
    }
    head.append(&mut body);
    [&crc32fast::hash(&head).to_be_bytes()[..], &head].concat()
}

/// Decodes a state record of any version, from the database at `path`.
pub(in crate::tables) fn decode(
    record: &[u8],
    keys: &Keyring,
    path: &Path,
) -> Result<(Meta, Counts, FileEncoding), Fault> {
    let corrupt = || Fault::damaged(path, 0, "the state record is corrupt");
    match meta::decode(record) {
        Ok((meta, counts)) => return Ok((meta, counts, FileEncoding::new(None, counts.rows > 0))),
        Err(BadMeta::Damaged) => return Err(corrupt()),
        Err(BadMeta::Newer(EARLIER_FORMAT_VERSION | FORMAT_VERSION)) => {}
        Err(BadMeta::Newer(version)) => {
            return Err(Fault::Unusable {
                path: path.to_owned(),
                what: format!(
                    "data format {version} is newer than the format {FORMAT_VERSION} of this version; start the version \
                     that wrote it"
                ),
            });
        }
    }
    // `meta::decode` has verified the CRC and read the version.
    let covered = &record[4..];
    let mut fields = Fields(&covered[4..]);
    let (mut file, index) = decode_head(&mut fields).ok_or_else(corrupt)?;
    let (head, body) = (&covered[..covered.len() - fields.0.len()], fields.0.to_vec());
    let body = match file.slots[usize::from(file.active_slot)] {
        Some(id) => keys.find(id, path)?.open(Purpose::State, (index, 0), head, body),
        None => Some(body),
    };
    let decoded = body.and_then(|body| decode_body(Fields(&body), &mut file));
    decoded.map(|(meta, counts)| (meta, counts, file)).ok_or_else(corrupt)
}

fn decode_head(fields: &mut Fields<'_>) -> Option<(FileEncoding, u64)> {
    let slots = fields.list(|fields| fields.optional(|fields| fields.u64().map(KeyId)))?;
    let active_slot = fields.byte()?;
    let is_valid = usize::from(active_slot) < slots.len() && slots.len() <= KEYS_MAX + 1;
    let file = FileEncoding { slots, active_slot, ..FileEncoding::new(None, false) };
    is_valid.then_some((file, fields.u64()?))
}

fn decode_body(mut fields: Fields<'_>, file: &mut FileEncoding) -> Option<(Meta, Counts)> {
    let state = meta::decode(fields.bytes()?).ok()?;
    file.has_skipped_rows = fields.flag()?;
    file.compressed_rows = fields.u64()?;
    file.active_dictionary = fields.byte()?;
    file.dictionaries = fields.list(|fields| Some((fields.byte()?, fields.u64()?)))?.into_iter().collect();
    fields.end()?;
    let is_valid = !file.dictionaries.contains_key(&0)
        && (file.active_dictionary == 0 || file.dictionaries.contains_key(&file.active_dictionary));
    is_valid.then_some(state)
}
