//! [`Page`]: the code blocks of a page of the manual, so that tests run them as they are written.

use std::cell::Cell;

/// The code blocks of one language in a Markdown page.
///
/// A block is named by its heading and its number below that heading, as in `Restore a snapshot 2`.
#[derive(Debug)]
pub struct Page {
    blocks: Vec<Block>,
}

#[derive(Debug)]
struct Block {
    name: String,
    text: String,
    is_used: Cell<bool>,
}

impl Page {
    /// Finds the blocks of `markdown` that are marked as `language`, such as `sh`.
    pub fn new(markdown: &str, language: &str) -> Self {
        let (mut blocks, mut heading, mut number) = (Vec::new(), "", 0);
        let mut lines = markdown.lines();
        while let Some(line) = lines.next() {
            if line.starts_with('#') {
                (heading, number) = (line.trim_start_matches('#').trim(), 0);
            } else if let Some((indent, marked_as)) = line.split_once("```") {
                let body = lines.by_ref().take_while(|line| line.trim() != "```");
                let text = body.flat_map(|line| [line.strip_prefix(indent).unwrap_or(line), "\n"]).collect();
                if marked_as == language {
                    number += 1;
                    blocks.push(Block {
                        name: format!("{heading} {number}"),
                        text,
                        is_used: Cell::new(false),
                    });
                }
            }
        }
        Self { blocks }
    }

    /// Returns the section of `markdown` below the second-level `heading`, with that heading and its
    /// subsections. Several tests share a page this way, and each can still check that it ran all of its
    /// blocks.
    pub fn section<'a>(markdown: &'a str, heading: &str) -> &'a str {
        let start = markdown.find(&format!("\n## {heading}\n"));
        let start = start.unwrap_or_else(|| panic!("the page has no section {heading:?}"));
        let rest = &markdown[start + 1..];
        rest.split_once("\n## ").map_or(rest, |(section, _)| section)
    }

    /// Returns the text of the block `name`, without its indentation.
    pub fn block(&self, name: &str) -> &str {
        let block = self.blocks.iter().find(|block| block.name == name);
        let block = block.unwrap_or_else(|| panic!("the page has no block {name:?}"));
        block.is_used.set(true);
        &block.text
    }

    /// Panics unless [`Page::block`] has returned every block, so that a new block cannot stay untested.
    pub fn assert_all_used(&self) {
        for block in &self.blocks {
            assert!(block.is_used.get(), "no test runs the block {:?}", block.name);
        }
    }
}
