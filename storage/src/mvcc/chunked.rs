//! [`Chunked`]: an append-only list that is truncated from the front. It is stored in chunks, so growth never
//! moves its elements.

use std::collections::VecDeque;

/// Items per chunk: large enough to make the list of chunks negligible, small enough to allocate without a
/// pause.
const CHUNK_ITEMS: usize = 4096;

/// A list whose items are numbered from 0. An item keeps its number when older items are dropped. Appending
/// never copies items, only the list of chunks (24 bytes per 4,096 items). Truncation frees whole chunks.
///
/// Invariant: chunk `i` holds the items from number `(dropped + i) * CHUNK_ITEMS` on, and every chunk except
/// the last is full.
#[derive(Debug)]
pub(super) struct Chunked<T> {
    chunks: VecDeque<Vec<T>>,
    /// The number of chunks that have been dropped from the front.
    dropped: u64,
    /// The next item's number.
    len: u64,
}

impl<T: Copy> Chunked<T> {
    /// An empty list.
    pub(crate) fn new() -> Self {
        Self { chunks: VecDeque::new(), dropped: 0, len: 0 }
    }

    /// The number of items ever pushed, including dropped ones. It is also the next item's number.
    pub(crate) fn len(&self) -> u64 {
        self.len
    }

    /// The item with this number, for a change in place.
    pub(crate) fn item_mut(&mut self, number: u64) -> Option<&mut T> {
        let chunk = (number / CHUNK_ITEMS as u64).checked_sub(self.dropped)?;
        self.chunks.get_mut(chunk as usize)?.get_mut((number % CHUNK_ITEMS as u64) as usize)
    }

    /// Adds an item at the end.
    pub(crate) fn push(&mut self, item: T) {
        match self.chunks.back_mut() {
            Some(last) if last.len() < CHUNK_ITEMS => last.push(item),
            _ => {
                let mut chunk = Vec::with_capacity(CHUNK_ITEMS);
                chunk.push(item);
                self.chunks.push_back(chunk);
            }
        }
        self.len += 1;
    }

    /// Returns the item with this number; `None` if it has been dropped or not yet pushed.
    pub(crate) fn item(&self, number: u64) -> Option<T> {
        let (chunk, at) = split(number);
        let chunk = usize::try_from(chunk.checked_sub(self.dropped)?).ok()?;
        self.chunks.get(chunk)?.get(at).copied()
    }

    /// Frees the chunks that lie wholly before `number`.
    pub(crate) fn cut_before(&mut self, number: u64) {
        let (keep_from, _) = split(number.min(self.len));
        while self.dropped < keep_from && self.chunks.pop_front().is_some() {
            self.dropped += 1;
        }
    }

    /// Bytes of heap in use.
    pub(crate) fn heap_bytes(&self) -> usize {
        self.chunks.len() * CHUNK_ITEMS * size_of::<T>() + self.chunks.capacity() * size_of::<Vec<T>>()
    }
}

fn split(number: u64) -> (u64, usize) {
    let per_chunk = CHUNK_ITEMS as u64;
    (number / per_chunk, (number % per_chunk) as usize)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn items_keep_their_numbers_when_the_front_is_cut_off() {
        const ITEMS: u64 = 3 * CHUNK_ITEMS as u64 + 5;
        let mut list = Chunked::new();
        for number in 0..ITEMS {
            list.push(number * 3);
        }
        for cut in [0, 1, CHUNK_ITEMS as u64, ITEMS - 1, ITEMS, ITEMS + 99] {
            list.cut_before(cut);
            for number in cut.min(ITEMS)..ITEMS {
                assert_eq!(list.item(number), Some(number * 3));
            }
            assert_eq!(list.item(ITEMS), None);
        }
        assert_eq!(list.item(0), None);
        list.push(7);
        assert_eq!((list.item(ITEMS), list.len()), (Some(7), ITEMS + 1));
    }

    #[test]
    fn cutting_at_a_chunk_border_frees_everything_and_numbers_go_on() {
        let mut list = Chunked::new();
        for number in 0..CHUNK_ITEMS as u64 {
            list.push(number);
        }
        list.cut_before(CHUNK_ITEMS as u64);
        assert_eq!(list.chunks.len(), 0);
        list.push(1);
        assert_eq!(list.item(CHUNK_ITEMS as u64), Some(1));
    }
}
