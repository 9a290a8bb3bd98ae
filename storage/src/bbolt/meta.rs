//! [`MetaPage`]: the record that names a bbolt file's page size, length and root.

use bytes::{Buf, BufMut};

use super::{META_NODE, NODE_HEADER_BYTES};

const MAGIC: u32 = 0xed0c_daed;
const VERSION: u32 = 2;

/// The freelist page of a file that stores none. etcd runs bbolt in that mode.
const NO_FREELIST: u64 = u64::MAX;

/// Bytes of the fields that the checksum covers.
const FIELD_BYTES: usize = 56;

/// Bytes at the start of a meta page that are in use.
pub(super) const META_BYTES: usize = NODE_HEADER_BYTES + FIELD_BYTES + 8;

/// The content of a meta page.
#[derive(Clone, Copy, Debug)]
pub(super) struct MetaPage {
    pub page_bytes: u32,
    /// The root of the tree that lists the buckets.
    pub root: u64,
    /// The number of pages in use, including free ones.
    pub pages: u64,
    pub transaction: u64,
}

impl MetaPage {
    /// Whether `page` starts like a meta page, valid or not.
    pub(crate) fn has_magic(page: &[u8; META_BYTES]) -> bool {
        page[NODE_HEADER_BYTES..].starts_with(&MAGIC.to_le_bytes())
    }

    /// Decodes a meta page; `None` if its magic, version or checksum is wrong.
    pub(crate) fn decode(page: &[u8; META_BYTES]) -> Option<Self> {
        let mut fields = &page[NODE_HEADER_BYTES..];
        let checksum = fnv1a(&fields[..FIELD_BYTES]);
        let format = (fields.get_u32_le(), fields.get_u32_le());
        let (page_bytes, _flags) = (fields.get_u32_le(), fields.get_u32_le());
        let [root, _sequence, _freelist, pages, transaction, stored] = [(); 6].map(|()| fields.get_u64_le());
        (format == (MAGIC, VERSION) && stored == checksum).then_some(Self {
            page_bytes,
            root,
            pages,
            transaction,
        })
    }

    /// Encodes the whole page with number `id`.
    pub(crate) fn encode(&self, id: u64) -> Vec<u8> {
        let mut page = Vec::new();
        page.put_u64_le(id);
        page.put_u16_le(META_NODE);
        page.resize(NODE_HEADER_BYTES, 0);
        for field in [MAGIC, VERSION, self.page_bytes, 0] {
            page.put_u32_le(field);
        }
        for field in [self.root, 0, NO_FREELIST, self.pages, self.transaction] {
            page.put_u64_le(field);
        }
        page.put_u64_le(fnv1a(&page[NODE_HEADER_BYTES..]));
        page.resize(self.page_bytes as usize, 0);
        page
    }
}

/// The 64-bit FNV-1a hash.
fn fnv1a(bytes: &[u8]) -> u64 {
    bytes
        .iter()
        .fold(0xcbf2_9ce4_8422_2325, |hash, byte| (hash ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3))
}
