//! The one reader of PEM files (RFC 7468): certificates, keys and revocation lists.
//!
//! A block that is skipped can be a revocation list, so this reader skips none in silence. It finds blocks
//! that were joined without a line break or that follow a byte order mark. Whatever else looks like a damaged
//! block is an error with its line.

use std::fmt;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;

const BEGIN: &[u8] = b"-----BEGIN";
const END: &[u8] = b"-----END";
const DASHES: &[u8] = b"-----";
const BYTE_ORDER_MARK: &[u8] = super::secret::BOM.as_bytes();

/// The longest label, in bytes.
const LABEL_BYTES_MAX: usize = 64;

/// Length from which a line of base64 is taken for the content of a block. Tools write lines of 64 or 76
/// characters.
const CONTENT_LINE_BYTES_MIN: usize = 60;

/// One block of a file.
pub struct Block {
    pub label: String,
    pub der: Vec<u8>,
    /// Whether its content is protected by a passphrase.
    pub is_encrypted: bool,
    /// The line on which it begins, counted from 1.
    line: usize,
}

/// What a block holds, according to its label.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    Certificate,
    PrivateKey,
    RevocationList,
    /// Something that tools store beside these, such as parameters or a request.
    Other,
    /// The label says nothing, so the content must decide.
    Unknown,
}

/// A place where a file is not PEM.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("line {line}: {cause}")]
pub struct Error {
    line: usize,
    cause: String,
}

impl Block {
    pub fn kind(&self) -> Kind {
        // Go takes any label that ends in these words for a private key, such as `ECDSA PRIVATE KEY`.
        let ends_with = |words: &str| self.label == words || self.label.ends_with(&format!(" {words}"));
        if ends_with("CERTIFICATE") {
            Kind::Certificate
        } else if ends_with("PRIVATE KEY") {
            Kind::PrivateKey
        } else if ends_with("CRL") {
            Kind::RevocationList
        } else if ["PARAMETERS", "PUBLIC KEY", "REQUEST"].into_iter().any(ends_with) {
            Kind::Other
        } else {
            Kind::Unknown
        }
    }

    /// Returns the error that this block cannot be used because of `cause`.
    pub fn error(&self, cause: impl fmt::Display) -> Error {
        Error { line: self.line, cause: format!("the block {:?}: {cause}", self.label) }
    }
}

/// Returns all blocks of `file`, or its first error.
pub fn read(file: &[u8]) -> Result<Vec<Block>, Error> {
    blocks(file).collect()
}

/// Like [`read`], for a file of revocation lists. A list that is missed lets a revoked client in, so text
/// that may hide one is an error too. In other files the same text is harmless, such as a CA whose markers
/// were commented out.
pub(crate) fn read_strictly(file: &[u8]) -> Result<Vec<Block>, Error> {
    Reader { rest: file, line: 1, is_strict: true }.collect()
}

/// Returns the blocks of `file`. After an error it continues on the next line.
pub fn blocks(file: &[u8]) -> impl Iterator<Item = Result<Block, Error>> {
    Reader { rest: file, line: 1, is_strict: false }
}

struct Reader<'a> {
    /// What is left of the file. It starts at the beginning of a line, or at the end of a block.
    rest: &'a [u8],
    line: usize,
    is_strict: bool,
}

impl Iterator for Reader<'_> {
    type Item = Result<Block, Error>;

    fn next(&mut self) -> Option<Self::Item> {
        loop {
            self.skip_blanks();
            if self.rest.is_empty() {
                return None;
            }
            let line = self.line;
            let cause = if self.rest.starts_with(BEGIN) {
                match self.block() {
                    Ok(block) => return Some(Ok(block)),
                    Err(cause) => Some(cause),
                }
            } else {
                let text = self.take_line();
                fault_of_text(text).or_else(|| self.is_strict.then(|| hidden_list(text))?)
            };
            if let Some(cause) = cause {
                let cause = cause.to_owned();
                return Some(Err(Error { line, cause }));
            }
        }
    }
}

impl<'a> Reader<'a> {
    fn take(&mut self, bytes: usize) -> &'a [u8] {
        let (taken, rest) = self.rest.split_at(bytes);
        self.line += taken.iter().filter(|byte| **byte == b'\n').count();
        self.rest = rest;
        taken
    }

    fn take_line(&mut self) -> &'a [u8] {
        self.take(find(self.rest, b"\n").unwrap_or(self.rest.len()))
    }

    fn skip_blanks(&mut self) {
        loop {
            self.take(self.rest.len() - self.rest.trim_ascii_start().len());
            if !self.rest.starts_with(BYTE_ORDER_MARK) {
                return;
            }
            self.take(BYTE_ORDER_MARK.len());
        }
    }

    /// Reads the block whose BEGIN marker is next.
    fn block(&mut self) -> Result<Block, &'static str> {
        let line = self.line;
        self.take(BEGIN.len());
        let label = self.label().ok_or("the BEGIN line is malformed")?;
        let body = self.take(find(self.rest, DASHES).unwrap_or(self.rest.len()));
        if !self.rest.starts_with(END) {
            return Err("the block has no END line");
        }
        self.take(END.len());
        if self.label().is_none_or(|closing| closing != label) {
            return Err("the block's END line does not match its BEGIN line");
        }
        // Lines with a colon are headers, such as `Proc-Type: 4,ENCRYPTED`. Go allows them before the
        // content.
        let mut lines = body.trim_ascii_start().split(|byte| *byte == b'\n').peekable();
        let mut is_encrypted = label.starts_with("ENCRYPTED ");
        while let Some(header) = lines.next_if(|line| line.contains(&b':')) {
            is_encrypted |= find(header, b"ENCRYPTED").is_some();
        }
        let content: Vec<u8> = lines.flatten().copied().filter(|byte| !byte.is_ascii_whitespace()).collect();
        let der = STANDARD.decode(content).map_err(|_| "the block is not valid base64")?;
        Ok(Block { label, der, is_encrypted, line })
    }

    /// Reads the rest of a marker: a space, the label and five dashes.
    fn label(&mut self) -> Option<String> {
        let length = find(&self.rest[..self.rest.len().min(LABEL_BYTES_MAX)], DASHES)?;
        let label = self.rest[..length].strip_prefix(b" ")?;
        if !label.iter().all(|byte| (b' '..=b'~').contains(byte)) {
            return None;
        }
        self.take(length + DASHES.len());
        String::from_utf8(label.to_vec()).ok()
    }
}

/// Returns why a `line` outside the blocks may hide one. Explanatory text and comments are harmless.
fn fault_of_text(line: &[u8]) -> Option<&'static str> {
    // A banner such as `---BEGIN CORPORATE ROOTS---` names no kind of block.
    let has_marker = has_any(line, &["--BEGIN", "--END"]) && has_any(line, &["CERTIFICATE-", "CRL-", "KEY-"]);
    if line.starts_with(b"#") {
        None
    } else if has_marker {
        Some("a BEGIN or END marker is out of place")
    } else if line.iter().any(|byte| *byte < b'\t') && line.iter().any(|byte| *byte != 0) {
        Some("it is not text; the file must be PEM in ASCII or UTF-8")
    } else {
        None
    }
}

/// Returns why a `line` outside the blocks may be a part of a revocation list.
fn hidden_list(line: &[u8]) -> Option<&'static str> {
    let is_base64 = |byte: &u8| byte.is_ascii_alphanumeric() || b"+/=".contains(byte);
    // A list is a DER sequence, whose base64 begins with these two letters.
    let is_content = line.starts_with(b"MI")
        && line.len() >= CONTENT_LINE_BYTES_MIN
        && line.trim_ascii_end().iter().all(is_base64);
    if is_content {
        return Some("base64 has no BEGIN line before it");
    }
    // A list that was commented out has a # on each of its lines. A whole list on one line was more likely
    // joined to a comment.
    let has_whole_list = has_any(line, &["-----BEGIN X509 CRL"]) && has_any(line, &["-----END"]);
    has_whole_list.then_some("a revocation list follows a comment on its line")
}

fn has_any(line: &[u8], words: &[&str]) -> bool {
    words.iter().any(|word| find(line, word.as_bytes()).is_some())
}

fn find(haystack: &[u8], needle: &[u8]) -> Option<usize> {
    haystack.windows(needle.len()).position(|window| window == needle)
}

#[cfg(test)]
mod tests {
    use super::*;

    const ONE: &str = "-----BEGIN X509 CRL-----\nAQID\n-----END X509 CRL-----";

    fn count(text: &str) -> Result<usize, String> {
        let blocks = read(text.replace('@', ONE).as_bytes()).map_err(|error| error.to_string())?;
        assert!(blocks.iter().all(|block| block.der == [1, 2, 3]));
        Ok(blocks.len())
    }

    #[test]
    fn every_block_counts_however_the_files_were_joined() {
        let single_line = ONE.replace('\n', " ");
        let (windows, indented) = (ONE.replace('\n', "\r\n"), ONE.replace('\n', "\n  "));
        for text in [
            "@\n@\n",
            "@@",
            "------BEGIN CORPORATE CERTIFICATES------\n@\n@",
            "\u{feff}@\n\u{feff}@",
            "@\u{feff}@",
            "Bag Attributes\n  name: é\n@\nsubject=CN = x\n@ # old\n\0",
            &format!("{windows}\r\n{windows}"),
            &format!("  {indented}\n{single_line}"),
            &format!("@\n# {}\n@", ONE.replace('\n', "\n# ")),
        ] {
            assert_eq!(count(text), Ok(2), "{text:?}");
        }
    }

    #[test]
    fn a_damaged_block_is_refused_with_its_line() {
        let utf_16: String = ONE.chars().flat_map(|character| [character, '\0']).collect();
        for damaged in [
            ONE.replace("AQID", "AQ!D"),
            ONE.replace("END X509 CRL", "END CRL"),
            ONE.replace("-----BEGIN", "----BEGIN"),
            ONE.replace("-----BEGIN", "text-----BEGIN"),
            ONE.replace("CRL-----\nAQID", "CRL\nAQID"),
            ONE[..30].to_owned(),
            ONE[30..].to_owned(),
            utf_16,
        ] {
            for text in [format!("@\n{damaged}"), format!("@\n{damaged}\n@")] {
                let error = count(&text).unwrap_err();
                assert!(error.starts_with("line 4: "), "{text:?}: {error}");
            }
        }
    }

    #[test]
    fn text_that_may_hide_a_list_is_refused_only_among_lists() {
        for text in [format!("MI{}", "A".repeat(62)), format!("# comment{}", ONE.replace('\n', ""))] {
            let file = format!("{ONE}\n{text}\n");
            assert_eq!(count(&file), Ok(1));
            assert!(read_strictly(file.as_bytes()).is_err_and(|error| error.line == 4), "{text}");
        }
    }

    #[test]
    fn labels_are_those_that_go_takes() {
        let kind = |label| read(ONE.replace("X509 CRL", label).as_bytes()).unwrap()[0].kind();
        assert_eq!(["PRIVATE KEY", "ECDSA PRIVATE KEY"].map(kind), [Kind::PrivateKey; 2]);
        assert_eq!(["CERTIFICATE", "X509 CERTIFICATE"].map(kind), [Kind::Certificate; 2]);
        assert_eq!(["EC PARAMETERS", "CERTIFICATE REQUEST"].map(kind), [Kind::Other; 2]);
        assert_eq!(kind("CA"), Kind::Unknown);
    }
}
