//! [`KeptPages`]: a cache of database pages for the lookups of one bulk reader's tree.
//!
//! A full cache accepts no more pages, so a miss costs no allocation and no eviction. Instead the cache is
//! emptied after many misses. That lets it adapt to new reads even if no durable commit replaces the tree.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use parking_lot::RwLock;

use crate::tables::engine::format::{PAGE_BYTES, PageNumber};

/// A full cache is emptied after this many misses per page of its capacity. Reads that never repeat thus copy
/// only 6% of their pages into it.
const MISSES_PER_PAGE_MAX: usize = 16;

/// A bounded cache of pages.
pub(super) struct KeptPages {
    /// The number of pages that it can hold.
    pub(super) capacity: usize,
    pages: RwLock<BTreeMap<PageNumber, Arc<[u8]>>>,
    /// The number of pages that it has refused since it was last emptied.
    misses: AtomicUsize,
}

impl KeptPages {
    /// Creates an empty cache for `bytes` of pages.
    pub(super) fn new(bytes: usize) -> Self {
        Self { capacity: bytes / PAGE_BYTES, pages: RwLock::default(), misses: AtomicUsize::new(0) }
    }

    pub(super) fn get(&self, page: PageNumber) -> Option<Arc<[u8]>> {
        self.pages.read().get(&page).cloned()
    }

    /// Keeps a page that was just read from the file, if there is capacity for it.
    pub(super) fn offer(&self, page: PageNumber, content: &[u8]) {
        if content.len() != PAGE_BYTES {
            return;
        }
        if self.pages.read().len() < self.capacity {
            self.pages.write().insert(page, content.into());
        } else if self.misses.fetch_add(1, Ordering::Relaxed) >= self.capacity * MISSES_PER_PAGE_MAX {
            self.misses.store(0, Ordering::Relaxed);
            self.pages.write().clear();
        }
    }
}
