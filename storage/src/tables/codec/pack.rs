//! [`Packer`]: compresses and encrypts a batch of rows on helper threads if it is large.

use std::sync::{Arc, LazyLock};

use bytes::Bytes;
use parking_lot::Mutex;
use zstd::zstd_safe::{CCtx, CDict, compress_bound};

use super::LEVEL;
use crate::encoding::{
    COMPRESSED_BYTES_MAX, COMPRESSED_BYTES_MIN, Key, Misses, Purpose, TAG_BYTES, saves_enough,
};
use crate::revision::Revision;
use crate::sys::throttle;
use crate::tables::NewRow;
use crate::tables::schema::row::{Compressed, Head, Row};

/// Bytes of rows that a helper takes at a time. It is fixed, so the result does not depend on the number of
/// cores.
const PART_BYTES: usize = 256 * 1024;

/// Most helper threads of one batch.
static HELPERS_MAX: LazyLock<usize> =
    LazyLock::new(|| std::thread::available_parallelism().map_or(1, |cores| cores.get().min(8)));

/// A row as it is stored.
pub(in crate::tables) struct Packed {
    pub head: Head,
    pub payload: Bytes,
}

/// The compressed record of a row that comes from another database.
pub(in crate::tables) struct Frame {
    /// The number of the dictionary; 0 for none.
    pub dictionary: u8,
    pub bytes: Bytes,
}

/// How a batch is compressed and encrypted. Each `u8` is stored in the row's header: the dictionary number,
/// or the key slot.
#[derive(Clone, Copy)]
pub(super) struct Method<'a> {
    pub compresses: bool,
    pub dictionary: Option<(u8, &'a CDict<'static>)>,
    pub key: Option<(u8, &'a Arc<Key>)>,
}

/// The state that is kept from batch to batch.
#[derive(Default)]
pub(super) struct Packer {
    /// Idle contexts, at most one for each helper.
    contexts: Mutex<Vec<CCtx<'static>>>,
    misses: Misses,
}

/// Consecutive rows, and their result.
struct Part<'a> {
    rows: &'a [NewRow],
    misses: Misses,
    packed: Vec<Packed>,
}

impl Packer {
    /// Returns the stored form of each of `rows`.
    pub(super) fn pack(&mut self, rows: &[NewRow], method: Method<'_>) -> Vec<Packed> {
        let mut part_bytes = 0;
        let parts = rows.split_inclusive(|(_, row)| {
            part_bytes += row.kv.len();
            part_bytes >= PART_BYTES && std::mem::take(&mut part_bytes) > 0
        });
        let new_part = |rows| Part { rows, misses: self.misses, packed: Vec::new() };
        let mut parts: Vec<_> = parts.map(new_part).collect();
        let has_work = (method.compresses && !self.misses.are_many()) || method.key.is_some();
        // The caller waits for the helpers, so a single one would only add the cost of its thread.
        let helpers = match parts.len().min(*HELPERS_MAX) {
            helpers @ 2.. if has_work => helpers,
            _ => 0,
        };
        let queue = Mutex::new(parts.iter_mut());
        let next = || queue.lock().next();
        off_thread(helpers, || {
            while let Some(part) = next() {
                self.pack_part(part, method);
            }
        });
        self.misses = parts.last().map_or(self.misses, |part| part.misses);
        parts.into_iter().flat_map(|part| part.packed).collect()
    }

    fn pack_part(&self, part: &mut Part<'_>, method: Method<'_>) {
        let mut context = method.compresses.then(|| self.contexts.lock().pop().unwrap_or_else(CCtx::create));
        part.packed.reserve_exact(part.rows.len());
        let mut frame = Vec::new();
        let dictionary = method.dictionary.map(|(_, dictionary)| dictionary);
        for (revision, row) in part.rows {
            let fits = (COMPRESSED_BYTES_MIN..=COMPRESSED_BYTES_MAX).contains(&row.kv.len());
            let compressed = match &mut context {
                Some(context) if fits => part.misses.attempt(|| {
                    throttle::yield_if_due();
                    compress(context, dictionary, &row.kv, &mut frame)
                }),
                _ => None,
            };
            let frame = compressed.map(|()| Frame {
                dictionary: method.dictionary.map_or(0, |(number, _)| number),
                bytes: Bytes::copy_from_slice(&frame),
            });
            part.packed.push(pack_row(*revision, row, frame, method.key));
        }
        self.contexts.lock().extend(context);
    }
}

/// Compresses `plain` into `frame`. Returns `None` if that saves too little.
pub(super) fn compress(
    context: &mut CCtx<'_>,
    dictionary: Option<&CDict<'_>>,
    plain: &[u8],
    frame: &mut Vec<u8>,
) -> Option<()> {
    frame.clear();
    frame.reserve(compress_bound(plain.len()));
    let length = match dictionary {
        Some(dictionary) => context.compress_using_cdict(frame, plain, dictionary),
        None => context.compress(frame, plain, LEVEL),
    };
    saves_enough(plain.len(), length.ok()?).then_some(())
}

/// Returns the stored form of `row`. `frame` is its compressed record, and `key` comes with its slot.
pub(super) fn pack_row(
    revision: Revision,
    row: &Row,
    frame: Option<Frame>,
    key: Option<(u8, &Arc<Key>)>,
) -> Packed {
    let head = Head {
        compressed: frame.as_ref().map(|frame| Compressed {
            dictionary: frame.dictionary,
            plain_bytes: u32::try_from(row.kv.len()).expect("larger rows are not compressed"),
        }),
        key_slot: key.map(|(slot, _)| slot),
        ..Head::of(row)
    };
    let payload = frame.map_or_else(|| row.kv.clone(), |frame| frame.bytes);
    let Some((_, key)) = key else {
        return Packed { head, payload };
    };
    let mut sealed = Vec::with_capacity(payload.len() + TAG_BYTES);
    sealed.extend_from_slice(&payload);
    key.seal(Purpose::Row, (revision.main, revision.sub), &head.context(), &mut sealed);
    Packed { head, payload: sealed.into() }
}

/// Runs `work` on up to `helpers` threads, which are throttled if this one is, and waits for them. If none
/// starts, it runs `work` itself.
pub(super) fn off_thread(helpers: usize, work: impl Fn() + Sync) {
    let is_throttled = throttle::is_enabled();
    let help = || {
        if is_throttled {
            throttle::enable();
        }
        work();
    };
    std::thread::scope(|scope| {
        let spawn = |_: &usize| {
            let thread = std::thread::Builder::new().name("kelson-compress".to_owned());
            thread.spawn_scoped(scope, help).is_ok()
        };
        if (0..helpers).take_while(spawn).count() == 0 {
            work();
        }
    });
}
