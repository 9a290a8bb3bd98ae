//! [`FrameFilter`]: follows the frames that an HTTP/2 client sends (RFC 9113), and rewrites its header
//! blocks.
//!
//! A block is collected from its HEADERS and CONTINUATION frames and then framed again, without padding and
//! priority, which h2 ignores. All other frames pass unchanged, and h2 validates them.

use super::hpack::FieldFilter;
use super::{BadBlock, RETAINED_BYTES_MAX};

/// What an HTTP/2 client sends first (section 3.4).
pub(super) const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
/// The length of a frame header, in bytes (section 4.1).
pub(super) const HEADER_BYTES: usize = 9;
/// The largest payload, in bytes: the default of `SETTINGS_MAX_FRAME_SIZE`, which the server does not raise.
const PAYLOAD_BYTES_MAX: usize = 16 * 1024;
/// The most frames of one header block, which bounds it to 256 KiB. h2 accepts fewer than half as many.
const BLOCK_FRAMES_MAX: usize = 16;

/// Frame types (section 6).
pub(super) const HEADERS: u8 = 1;
const RST_STREAM: u8 = 3;
pub(super) const CONTINUATION: u8 = 9;
/// Flags of a HEADERS frame (section 6.2).
pub(super) const END_STREAM: u8 = 0x01;
pub(super) const END_HEADERS: u8 = 0x04;
pub(super) const PADDED: u8 = 0x08;
pub(super) const PRIORITY: u8 = 0x20;
/// The length of the fields that [`PRIORITY`] announces, in bytes.
pub(super) const PRIORITY_BYTES: usize = 5;

/// A frame header.
#[derive(Clone, Copy, Debug)]
pub(super) struct Header {
    /// The length of the payload, in bytes.
    pub length: usize,
    pub kind: u8,
    pub flags: u8,
    pub stream: [u8; 4],
}

impl Header {
    pub(crate) fn parse(bytes: &[u8; HEADER_BYTES]) -> Self {
        let [high, middle, low, kind, flags, stream @ ..] = *bytes;
        Self { length: u32::from_be_bytes([0, high, middle, low]) as usize, kind, flags, stream }
    }

    pub(crate) fn write(self, output: &mut Vec<u8>) {
        let [.., high, middle, low] = self.length.to_be_bytes();
        output.extend_from_slice(&[high, middle, low, self.kind, self.flags]);
        output.extend_from_slice(&self.stream);
    }
}

/// What the next byte of the connection belongs to.
#[derive(Clone, Copy, Debug)]
enum State {
    /// The preface, of which this many bytes have passed.
    Preface(usize),
    /// A connection that is not HTTP/2.
    OtherProtocol,
    /// A frame header.
    Header,
    /// The payload of a frame that passes unchanged, with this many bytes left.
    Passing(usize),
    /// The payload of a frame of a header block.
    Fragment(Header),
}

/// The filter of one connection. Its output does not depend on where the input is split.
#[derive(Debug)]
pub(super) struct FrameFilter {
    /// Counts RST_STREAM frames. The owner may lower it.
    pub resets: usize,
    state: State,
    /// The part of the current frame header or fragment that has arrived.
    partial: Vec<u8>,
    /// The HEADERS frame of the block that is being collected, and the number of its frames so far.
    open: Option<(Header, usize)>,
    block: Vec<u8>,
    fields: FieldFilter,
}

impl Default for FrameFilter {
    fn default() -> Self {
        Self {
            resets: 0,
            state: State::Preface(0),
            partial: Vec::new(),
            open: None,
            block: Vec::new(),
            fields: FieldFilter::default(),
        }
    }
}

impl FrameFilter {
    /// Passes over the next `length` bytes if they need no inspection. Otherwise returns false, and the
    /// caller must [`push`](Self::push) them.
    pub(crate) fn skip(&mut self, length: usize) -> bool {
        match &mut self.state {
            State::OtherProtocol => true,
            State::Passing(left) if *left >= length => {
                *left -= length;
                true
            }
            _ => length == 0,
        }
    }

    /// Filters the next bytes of the connection into `output`. An incomplete header block is held back.
    pub(crate) fn push(&mut self, mut input: &[u8], output: &mut Vec<u8>) -> Result<(), BadBlock> {
        loop {
            self.state = match self.state {
                State::Preface(passed) if passed == PREFACE.len() => State::Header,
                State::Preface(passed) => {
                    let Some(&byte) = input.split_off_first() else {
                        return Ok(());
                    };
                    output.push(byte);
                    if byte == PREFACE[passed] { State::Preface(passed + 1) } else { State::OtherProtocol }
                }
                State::OtherProtocol => {
                    output.extend_from_slice(input);
                    return Ok(());
                }
                State::Passing(0) => State::Header,
                State::Passing(_) if input.is_empty() => return Ok(()),
                State::Passing(left) => {
                    let passed = take(&mut input, left);
                    output.extend_from_slice(passed);
                    State::Passing(left - passed.len())
                }
                State::Header => {
                    self.collect(&mut input, HEADER_BYTES);
                    let Some(header) = self.partial.first_chunk().map(Header::parse) else {
                        return Ok(());
                    };
                    self.partial.clear();
                    self.begin_frame(header, output)?
                }
                State::Fragment(header) => {
                    self.collect(&mut input, header.length);
                    if self.partial.len() < header.length {
                        return Ok(());
                    }
                    self.end_fragment(header, output)?;
                    State::Header
                }
            };
        }
    }

    /// Fills `partial` from `input`, up to `length` bytes.
    fn collect(&mut self, input: &mut &[u8], length: usize) {
        let missing = length - self.partial.len();
        self.partial.extend_from_slice(take(input, missing));
    }

    fn begin_frame(&mut self, header: Header, output: &mut Vec<u8>) -> Result<State, BadBlock> {
        self.open = Some(match self.open {
            None if header.kind == HEADERS => (header, 1),
            None => {
                self.resets += usize::from(header.kind == RST_STREAM);
                header.write(output);
                return Ok(State::Passing(header.length));
            }
            Some((first, frames))
                if header.kind == CONTINUATION
                    && header.stream == first.stream
                    && frames < BLOCK_FRAMES_MAX =>
            {
                (first, frames + 1)
            }
            Some(_) => return Err(BadBlock),
        });
        if header.length > PAYLOAD_BYTES_MAX {
            return Err(BadBlock);
        }
        Ok(State::Fragment(header))
    }

    /// Adds the payload in `partial` to the block, and writes the block if that was its last frame.
    fn end_fragment(&mut self, header: Header, output: &mut Vec<u8>) -> Result<(), BadBlock> {
        self.block.extend_from_slice(fragment(header, &self.partial).ok_or(BadBlock)?);
        self.partial.clear();
        let Some((first, _)) = self.open.take_if(|_| header.flags & END_HEADERS != 0) else {
            return Ok(());
        };
        self.fields.filter(&self.block, &mut self.partial)?;
        write_block(first, &self.partial, output);
        for buffer in [&mut self.block, &mut self.partial] {
            buffer.clear();
            buffer.shrink_to(RETAINED_BYTES_MAX);
        }
        Ok(())
    }
}

/// Removes up to `length` bytes from the front of `input`.
fn take<'a>(input: &mut &'a [u8], length: usize) -> &'a [u8] {
    let (taken, rest) = input.split_at(length.min(input.len()));
    *input = rest;
    taken
}

/// Returns `payload` without padding and priority, or `None` if it is too short for them.
fn fragment(header: Header, mut payload: &[u8]) -> Option<&[u8]> {
    if header.kind == HEADERS && header.flags & PADDED != 0 {
        let padding = usize::from(*payload.split_off_first()?);
        payload = &payload[..payload.len().checked_sub(padding)?];
    }
    if header.kind == HEADERS && header.flags & PRIORITY != 0 {
        payload = payload.get(PRIORITY_BYTES..)?;
    }
    Some(payload)
}

/// Writes `block` as the frames of the request that `first` began.
fn write_block(first: Header, mut block: &[u8], output: &mut Vec<u8>) {
    let (mut kind, mut flags) = (HEADERS, first.flags & END_STREAM);
    loop {
        let payload = take(&mut block, PAYLOAD_BYTES_MAX);
        if block.is_empty() {
            flags |= END_HEADERS;
        }
        Header { length: payload.len(), kind, flags, ..first }.write(output);
        output.extend_from_slice(payload);
        if block.is_empty() {
            return;
        }
        (kind, flags) = (CONTINUATION, 0);
    }
}
