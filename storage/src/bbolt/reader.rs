//! [`Reader`]: reads the buckets of a bbolt file in key order, and trusts none of its bytes.
//!
//! Pages have no checksums, so every page id, offset, length and key order is checked. A cursor visits each
//! page and each byte at most once, so its work is linear in the file's size whatever the file holds.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::{Buf, Bytes};

use super::meta::{META_BYTES, MetaPage};
use super::{
    BRANCH_NODE, BUCKET_ELEMENT, BUCKET_HEADER_BYTES, ELEMENT_BYTES, FIRST_DATA_PAGE, LEAF_NODE,
    NODE_HEADER_BYTES,
};
use crate::disk::DiskFile;
use crate::error::Fault;

/// The page sizes that are accepted. bbolt uses that of the operating system.
const PAGE_SIZES: [u32; 7] = [4096, 8192, 16384, 32768, 65536, 2048, 1024];

/// Largest node, in bytes. bbolt does not split a leaf of up to 4 values, so this allows values of 64 MiB.
const NODE_BYTES_MAX: u64 = 256 * 1024 * 1024;

/// Most levels of a tree. Each branch has at least 2 children, so no file needs more.
const DEPTH_MAX: usize = 64;

/// Most buckets of a file. etcd has 10.
const BUCKETS_MAX: usize = 1024;

/// An open bbolt file.
#[derive(Debug)]
pub struct Reader {
    file: Arc<dyn DiskFile>,
    path: PathBuf,
    meta: MetaPage,
}

/// A top-level bucket.
#[derive(Clone, Debug)]
pub struct Bucket {
    name: Bytes,
    root: Root,
}

#[derive(Clone, Debug)]
enum Root {
    Page(u64),
    /// A leaf inside the bucket's value, and its file offset.
    Inline(Bytes, u64),
}

impl Bucket {
    /// The bucket's name.
    pub fn name(&self) -> &[u8] {
        &self.name
    }
}

impl Reader {
    /// Reads the meta pages of `file`. `path` names it in errors.
    ///
    /// # Errors
    /// [`Fault::Unusable`] if it is not a bbolt file, [`Fault::Damaged`] if it is truncated or has no valid
    /// meta page, and [`Fault::Io`].
    pub fn open(file: Arc<dyn DiskFile>, path: &Path) -> Result<Self, Fault> {
        let length = file.length().map_err(|error| Fault::io("read", path, error))?;
        let mut newest: Option<MetaPage> = None;
        let mut has_magic = false;
        // If page 0 is corrupt, the page size and thus the place of page 1 are unknown.
        for offset in [0].into_iter().chain(PAGE_SIZES) {
            let misses_page_1 = newest.is_some_and(|meta| meta.page_bytes != offset);
            if misses_page_1 || u64::from(offset) + META_BYTES as u64 > length {
                continue;
            }
            let mut page = [0; META_BYTES];
            file.read_exact_at(&mut page, offset.into()).map_err(|error| Fault::io("read", path, error))?;
            has_magic |= MetaPage::has_magic(&page);
            let found = MetaPage::decode(&page).filter(|meta| {
                PAGE_SIZES.contains(&meta.page_bytes) && [0, meta.page_bytes].contains(&offset)
            });
            newest = found.into_iter().chain(newest).max_by_key(|meta| meta.transaction);
        }
        let meta = match newest {
            Some(meta) => meta,
            None if has_magic => return Err(Fault::damaged(path, 0, "neither meta page is valid")),
            None => {
                return Err(Fault::Unusable {
                    path: path.to_owned(),
                    what: format!(
                        "not an etcd snapshot or database: its {length} bytes have no bbolt header"
                    ),
                });
            }
        };
        let needed = meta.pages.saturating_mul(meta.page_bytes.into());
        if needed > length {
            let what = format!("the file is truncated: it should have at least {needed} bytes");
            return Err(Fault::damaged(path, length, what));
        }
        Ok(Self { file, path: path.to_owned(), meta })
    }

    /// The size of the database in bytes. The file can be longer.
    pub fn bytes(&self) -> u64 {
        self.offset_of(self.meta.pages)
    }

    /// Returns the top-level buckets, ordered by name.
    ///
    /// # Errors
    /// As for [`Cursor::next_pair`].
    pub fn buckets(&self) -> Result<Vec<Bucket>, Fault> {
        let mut cursor = self.cursor_at(Root::Page(self.meta.root));
        let mut buckets = Vec::new();
        while let Some((flags, name, mut value)) = cursor.next_element()? {
            if flags != BUCKET_ELEMENT || value.len() < BUCKET_HEADER_BYTES || buckets.len() == BUCKETS_MAX {
                return Err(cursor.damaged("the list of buckets is invalid"));
            }
            let root = match (value.get_u64_le(), value.get_u64_le()) {
                (0, _sequence) => {
                    let offset = cursor.value_end() - value.len() as u64;
                    Root::Inline(value, offset)
                }
                (page, _sequence) => Root::Page(page),
            };
            buckets.push(Bucket { name, root });
        }
        Ok(buckets)
    }

    /// Returns a cursor before the first key of `bucket`.
    pub fn cursor(&self, bucket: &Bucket) -> Cursor<'_> {
        self.cursor_at(bucket.root.clone())
    }

    /// Returns a cursor before the first key of the last leaf of `bucket`.
    ///
    /// # Errors
    /// As for [`Cursor::next_pair`].
    pub(crate) fn last_leaf(&self, bucket: &Bucket) -> Result<Cursor<'_>, Fault> {
        let mut cursor = self.cursor(bucket);
        if let Root::Page(page) = bucket.root {
            cursor.root = None;
            cursor.descend(page)?;
            while let Some(node) = cursor.path.last_mut().filter(|node| !node.is_leaf) {
                node.next = node.count - 1;
                let child = node.next_child();
                cursor.descend(child)?;
            }
        }
        Ok(cursor)
    }

    fn cursor_at(&self, root: Root) -> Cursor<'_> {
        Cursor {
            reader: self,
            root: Some(root),
            path: Vec::new(),
            visited: Vec::new(),
            last_key: Bytes::new(),
            offset: 0,
            bytes_read: 0,
        }
    }

    fn offset_of(&self, page: u64) -> u64 {
        page * u64::from(self.meta.page_bytes)
    }

    fn read(&self, buffer: &mut [u8], page: u64) -> Result<(), Fault> {
        self.file
            .read_exact_at(buffer, self.offset_of(page))
            .map_err(|error| Fault::io("read", &self.path, error))
    }
}

/// Iterates over the pairs of one bucket in key order. After an error it must not be used again.
#[derive(Debug)]
pub struct Cursor<'a> {
    reader: &'a Reader,
    /// Taken by the first step.
    root: Option<Root>,
    /// The nodes from the root to the current one.
    path: Vec<Node>,
    /// One bit for each page, set once it has been read.
    visited: Vec<u64>,
    /// Empty before the first key; bbolt has no empty keys.
    last_key: Bytes,
    /// The file offset of the current node.
    offset: u64,
    bytes_read: u64,
}

#[derive(Debug)]
struct Node {
    bytes: Bytes,
    offset: u64,
    is_leaf: bool,
    count: usize,
    /// The number of the next element.
    next: usize,
    /// The offset in `bytes` at which the previous element's data ends.
    data_end: usize,
}

impl Cursor<'_> {
    /// Returns the next key and value; `None` after the last. They share the buffer of their node.
    ///
    /// # Errors
    /// [`Fault::Damaged`] if the tree is invalid or has a nested bucket, and [`Fault::Io`].
    pub fn next_pair(&mut self) -> Result<Option<(Bytes, Bytes)>, Fault> {
        match self.next_element()? {
            None => Ok(None),
            Some((0, key, value)) => Ok(Some((key, value))),
            Some(_) => Err(self.damaged("a bucket holds something other than keys and values")),
        }
    }

    /// The file offset at which the value that was returned last ends.
    pub(crate) fn value_end(&self) -> u64 {
        self.path.last().map_or(0, |leaf| leaf.offset + leaf.data_end as u64)
    }

    /// Bytes of the pages that this cursor has read.
    pub fn bytes_read(&self) -> u64 {
        self.bytes_read
    }

    /// Returns a fault that locates `what` at the current node.
    pub fn damaged(&self, what: impl Into<String>) -> Fault {
        Fault::damaged(&self.reader.path, self.offset, what)
    }

    /// Returns the flags, key and value of the next leaf element.
    fn next_element(&mut self) -> Result<Option<(u32, Bytes, Bytes)>, Fault> {
        match self.root.take() {
            Some(Root::Page(page)) => self.descend(page)?,
            Some(Root::Inline(bytes, offset)) => {
                self.offset = offset;
                self.push(bytes)?;
            }
            None => {}
        }
        while let Some(node) = self.path.last_mut() {
            self.offset = node.offset;
            if node.next == node.count {
                self.path.pop();
            } else if node.is_leaf {
                let element = node.next_leaf_element();
                let element = element.ok_or_else(|| self.damaged("an element lies outside its page"))?;
                if element.1 <= self.last_key {
                    return Err(self.damaged("keys are out of order"));
                }
                self.last_key = element.1.clone();
                return Ok(Some(element));
            } else {
                let child = node.next_child();
                self.descend(child)?;
            }
        }
        Ok(None)
    }

    /// Reads the node at `page` and makes it the current one.
    fn descend(&mut self, page: u64) -> Result<(), Fault> {
        let meta = self.reader.meta;
        if !(FIRST_DATA_PAGE..meta.pages).contains(&page) {
            return Err(self.damaged(format!("page {page} does not exist")));
        }
        self.offset = self.reader.offset_of(page);
        let page_bytes = meta.page_bytes as usize;
        let mut bytes = vec![0; page_bytes];
        self.reader.read(&mut bytes, page)?;
        let pages = 1 + u64::from((&bytes[12..]).get_u32_le());
        let node_bytes = self.reader.offset_of(pages);
        if (&bytes[..]).get_u64_le() != page || pages > meta.pages - page || node_bytes > NODE_BYTES_MAX {
            return Err(self.damaged(format!("page {page} has an invalid header")));
        }
        if !(page..page + pages).all(|page| self.visit(page)) {
            return Err(self.damaged(format!("page {page} is referenced twice")));
        }
        if pages > 1 {
            bytes.resize(node_bytes as usize, 0);
            self.reader.read(&mut bytes[page_bytes..], page + 1)?;
        }
        self.bytes_read += node_bytes;
        self.push(bytes.into())
    }

    /// Marks `page` as visited. Returns `false` if it was already.
    fn visit(&mut self, page: u64) -> bool {
        let (word, bit) = ((page / 64) as usize, 1 << (page % 64));
        if word >= self.visited.len() {
            self.visited.resize(word + 1, 0);
        }
        let is_new = self.visited[word] & bit == 0;
        self.visited[word] |= bit;
        is_new
    }

    fn push(&mut self, bytes: Bytes) -> Result<(), Fault> {
        // Only a root can be empty. An empty node elsewhere would hide the keys that it has lost.
        let is_root = self.path.is_empty();
        let is_too_deep = self.path.len() >= DEPTH_MAX;
        let node = Node::parse(bytes, self.offset)
            .filter(|node| !is_too_deep && (node.count > 0 || (node.is_leaf && is_root)))
            .ok_or_else(|| self.damaged("a page is not a valid branch or leaf"))?;
        self.path.push(node);
        Ok(())
    }
}

impl Node {
    /// Returns `None` unless `bytes` is a branch or a leaf with room for its elements.
    fn parse(bytes: Bytes, offset: u64) -> Option<Self> {
        let mut header = bytes.get(8..NODE_HEADER_BYTES)?;
        let (flags, count) = (header.get_u16_le(), usize::from(header.get_u16_le()));
        let data_end = NODE_HEADER_BYTES + count * ELEMENT_BYTES;
        ([BRANCH_NODE, LEAF_NODE].contains(&flags) && data_end <= bytes.len()).then_some(Self {
            bytes,
            offset,
            is_leaf: flags == LEAF_NODE,
            count,
            next: 0,
            data_end,
        })
    }

    /// Returns the offset of the next element, and advances.
    fn advance(&mut self) -> usize {
        self.next += 1;
        NODE_HEADER_BYTES + (self.next - 1) * ELEMENT_BYTES
    }

    fn next_child(&mut self) -> u64 {
        let at = self.advance();
        (&self.bytes[at + 8..]).get_u64_le()
    }

    /// Returns `None` unless the element's data directly follows the previous one's, as bbolt writes it.
    fn next_leaf_element(&mut self) -> Option<(u32, Bytes, Bytes)> {
        let at = self.advance();
        let mut element = &self.bytes[at..];
        let flags = element.get_u32_le();
        let key = at.checked_add(element.get_u32_le() as usize)?;
        let value = key.checked_add(element.get_u32_le() as usize)?;
        let end = value.checked_add(element.get_u32_le() as usize)?;
        if key != self.data_end || end > self.bytes.len() {
            return None;
        }
        self.data_end = end;
        Some((flags, self.bytes.slice(key..value), self.bytes.slice(value..end)))
    }
}
