//! [`Writer`]: writes a bbolt file as a stream, from sorted pairs.
//!
//! Each tree is built bottom-up, and a node gets the next page numbers when it is full. The meta pages come
//! first in the file but depend on all the rest, so the caller supplies the same content twice: once to
//! [`Writer::measure`], which yields the [`Layout`], and once to [`Writer::new`].

use std::io::{self, Write};

use bytes::BufMut;

use super::meta::MetaPage;
use super::{
    BRANCH_NODE, BUCKET_ELEMENT, BUCKET_HEADER_BYTES, ELEMENT_BYTES, FIRST_DATA_PAGE, LEAF_NODE,
    NODE_HEADER_BYTES,
};

const PAGE_BYTES: u32 = 4096;

/// Size up to which a leaf is filled, in bytes. Leaves of one page make a file about 45% larger, because each
/// is padded to whole pages.
const LEAF_BYTES: usize = if cfg!(test) { 256 } else { 32 * 1024 };

/// Fewest bytes of a leaf per byte of its padding. A leaf grows beyond [`LEAF_BYTES`] until it has that many,
/// which holds from 256 KiB on. Values of 17 KiB would otherwise waste 18% of the file, which counts against
/// etcd's quota.
const LEAF_BYTES_PER_PADDING_BYTE: usize = if cfg!(test) { 0 } else { 64 };

/// Children of a full branch. That many of etcd's revision keys fit one page.
const BRANCH_CHILDREN: usize = if cfg!(test) { 3 } else { 120 };

/// Fewest children of a branch. bbolt opens a file with a single-child branch, but panics when it later
/// rebalances that branch.
const BRANCH_CHILDREN_MIN: usize = 2;

/// What the meta pages must state about the rest of a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Layout {
    root: u64,
    pages: u64,
}

impl Layout {
    /// The size of the file in bytes.
    pub fn bytes(self) -> u64 {
        self.pages * u64::from(PAGE_BYTES)
    }
}

/// Writes buckets in ascending order of their names, each with its pairs in ascending order of their keys.
/// After an error it must not be used again.
pub struct Writer<W> {
    pages: Pages<W>,
    /// The layout in the meta pages; `None` while measuring.
    announced: Option<Layout>,
    buckets: Tree,
    current: Tree,
}

impl Writer<io::Sink> {
    /// Starts a pass that only computes the layout.
    pub fn measure() -> Self {
        Self::after_meta(io::sink(), None)
    }
}

impl<W: Write> Writer<W> {
    /// Starts a file whose content was measured as `layout`.
    pub fn new(mut output: W, layout: Layout) -> io::Result<Self> {
        // bbolt writes transaction n to page n % 2.
        for (id, transaction) in [(0, 2), (1, 1)] {
            let meta =
                MetaPage { page_bytes: PAGE_BYTES, root: layout.root, pages: layout.pages, transaction };
            output.write_all(&meta.encode(id))?;
        }
        Ok(Self::after_meta(output, Some(layout)))
    }

    fn after_meta(output: W, announced: Option<Layout>) -> Self {
        Self {
            pages: Pages { output, next: FIRST_DATA_PAGE },
            announced,
            buckets: Tree::default(),
            current: Tree::default(),
        }
    }

    /// Adds a pair to the current bucket.
    ///
    /// # Panics
    /// If `key` is empty or not greater than the bucket's previous key.
    pub fn put(&mut self, key: &[u8], value: &[u8]) -> io::Result<()> {
        self.current.push(&mut self.pages, 0, key, value)
    }

    /// Ends the current bucket, which may be empty, and names it.
    ///
    /// # Panics
    /// If `name` is empty or not greater than the previous bucket's.
    pub fn end_bucket(&mut self, name: &[u8]) -> io::Result<()> {
        let root = std::mem::take(&mut self.current).finish(&mut self.pages)?;
        let mut value = [0; BUCKET_HEADER_BYTES];
        value[..8].copy_from_slice(&root.to_le_bytes());
        self.buckets.push(&mut self.pages, BUCKET_ELEMENT, name, &value)
    }

    /// Ends the file after the last [`Writer::end_bucket`], and returns its layout.
    ///
    /// # Errors
    /// Those of the output, and an error if the content is not what was measured.
    pub fn finish(mut self) -> io::Result<Layout> {
        let layout = Layout { root: self.buckets.finish(&mut self.pages)?, pages: self.pages.next };
        if self.announced.is_some_and(|announced| announced != layout) {
            return Err(io::Error::other("the content changed between the two passes"));
        }
        Ok(layout)
    }
}

/// The output, and the id of the next page in it.
struct Pages<W> {
    output: W,
    next: u64,
}

/// The first key of a node, and its page.
type Child = (Vec<u8>, u64);

/// The unwritten right edge of a tree.
#[derive(Default)]
struct Tree {
    /// The flags, key length and value length of each element of the open leaf.
    elements: Vec<(u32, usize, usize)>,
    /// The keys and values of the open leaf.
    data: Vec<u8>,
    last_key: Vec<u8>,
    /// For each level from the leaves up, the nodes that have no parent yet.
    levels: Vec<Vec<Child>>,
}

impl Tree {
    fn push(
        &mut self,
        pages: &mut Pages<impl Write>,
        flags: u32,
        key: &[u8],
        value: &[u8],
    ) -> io::Result<()> {
        assert!(key > self.last_key.as_slice(), "keys must ascend");
        key.clone_into(&mut self.last_key);
        let bytes = NODE_HEADER_BYTES + self.elements.len() * ELEMENT_BYTES + self.data.len();
        let is_full = bytes + ELEMENT_BYTES + key.len() + value.len() > LEAF_BYTES;
        let padding = bytes.next_multiple_of(PAGE_BYTES as usize) - bytes;
        if !self.elements.is_empty()
            && is_full
            && padding.saturating_mul(LEAF_BYTES_PER_PADDING_BYTE) <= bytes
        {
            self.close_leaf(pages)?;
        }
        self.elements.push((flags, key.len(), value.len()));
        self.data.extend_from_slice(key);
        self.data.extend_from_slice(value);
        Ok(())
    }

    /// Writes the remaining nodes and returns the root's page.
    fn finish(mut self, pages: &mut Pages<impl Write>) -> io::Result<u64> {
        self.close_leaf(pages)?;
        let mut level = 0;
        loop {
            let children = std::mem::take(&mut self.levels[level]);
            // Every level below the top has kept `BRANCH_CHILDREN_MIN` nodes back.
            if let [(_, root)] = children[..] {
                return Ok(root);
            }
            level += 1;
            let branch = pages.branch(children)?;
            self.add_child(pages, level, branch)?;
        }
    }

    fn close_leaf(&mut self, pages: &mut Pages<impl Write>) -> io::Result<()> {
        let first_key = self.elements.first().map_or(0, |(_, key, _)| *key);
        let leaf = (self.data[..first_key].to_vec(), pages.leaf(&self.elements, &self.data)?);
        self.elements.clear();
        self.data.clear();
        self.add_child(pages, 0, leaf)
    }

    fn add_child(&mut self, pages: &mut Pages<impl Write>, level: usize, child: Child) -> io::Result<()> {
        if level == self.levels.len() {
            self.levels.push(Vec::new());
        }
        let children = &mut self.levels[level];
        children.push(child);
        if children.len() < BRANCH_CHILDREN + BRANCH_CHILDREN_MIN {
            return Ok(());
        }
        let branch = pages.branch(children.drain(..BRANCH_CHILDREN).collect())?;
        self.add_child(pages, level + 1, branch)
    }
}

impl<W: Write> Pages<W> {
    fn leaf(&mut self, elements: &[(u32, usize, usize)], data: &[u8]) -> io::Result<u64> {
        let mut table = Vec::with_capacity(elements.len() * ELEMENT_BYTES);
        let mut key_at = elements.len() * ELEMENT_BYTES;
        for (flags, key, value) in elements {
            let offset = key_at - table.len();
            for field in [*flags, narrow(offset)?, narrow(*key)?, narrow(*value)?] {
                table.put_u32_le(field);
            }
            key_at += key + value;
        }
        self.node(LEAF_NODE, &table, data)
    }

    fn branch(&mut self, mut children: Vec<Child>) -> io::Result<Child> {
        assert!(children.len() >= BRANCH_CHILDREN_MIN, "a branch has one child");
        let (mut table, mut keys) = (Vec::new(), Vec::new());
        for (key, page) in &children {
            table.put_u32_le(narrow(children.len() * ELEMENT_BYTES + keys.len() - table.len())?);
            table.put_u32_le(narrow(key.len())?);
            table.put_u64_le(*page);
            keys.extend_from_slice(key);
        }
        Ok((children.swap_remove(0).0, self.node(BRANCH_NODE, &table, &keys)?))
    }

    /// Writes a node, padded to whole pages, and returns its first page.
    fn node(&mut self, flags: u16, table: &[u8], data: &[u8]) -> io::Result<u64> {
        static ZEROS: [u8; PAGE_BYTES as usize] = [0; PAGE_BYTES as usize];
        let bytes = NODE_HEADER_BYTES + table.len() + data.len();
        let pages = bytes.div_ceil(ZEROS.len());
        let mut header = Vec::with_capacity(NODE_HEADER_BYTES);
        header.put_u64_le(self.next);
        header.put_u16_le(flags);
        header.put_u16_le(narrow(table.len() / ELEMENT_BYTES)?);
        header.put_u32_le(narrow(pages - 1)?);
        for part in [&header, table, data, &ZEROS[..pages * ZEROS.len() - bytes]] {
            self.output.write_all(part)?;
        }
        let page = self.next;
        self.next += pages as u64;
        Ok(page)
    }
}

fn narrow<T: TryFrom<usize>>(number: usize) -> io::Result<T> {
    T::try_from(number).map_err(|_| io::Error::other("a value is too large for a bbolt file"))
}
