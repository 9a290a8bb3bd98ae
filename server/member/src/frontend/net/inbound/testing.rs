//! Properties of the `:authority` filter, for unit tests and the fuzzer. Each function panics on a violation.

use std::collections::VecDeque;

use super::frames::{
    CONTINUATION, END_HEADERS, END_STREAM, FrameFilter, HEADER_BYTES, HEADERS, Header, PADDED, PREFACE,
    PRIORITY, PRIORITY_BYTES,
};
use super::hpack::{AUTHORITY_HUFFMAN, NEWEST_INDEX, read_integer, read_string, write_integer};

/// The default size of HPACK's dynamic table, in bytes.
const TABLE_BYTES: usize = 4096;
const AUTHORITY: &[u8] = b":authority";

/// A name and a value.
type Field = (Vec<u8>, Vec<u8>);

/// Checks that any bytes after the preface give the same result however they are split, and never grow.
pub fn check_any_bytes(bytes: &[u8]) {
    let input = [PREFACE, bytes].concat();
    let whole = filter(&input, input.len());
    assert!(whole.0.len() <= input.len());
    for step in [1, 2, 7, 100] {
        assert_eq!(filter(&input, step), whole, "reads of {step} bytes");
    }
}

/// Encodes requests as `choose` directs, and checks that the filtered ones decode to the same fields without
/// `:authority`. `choose(n)` returns a number below `n`, or `None` to end the connection.
pub fn check_requests(mut choose: impl FnMut(usize) -> Option<usize>) {
    let mut client = Table::default();
    let (mut input, mut expected) = (PREFACE.to_vec(), Vec::new());
    while let Some(count) = choose(12) {
        let mut choose = |end| choose(end).unwrap_or(0);
        let mut block = Vec::new();
        if choose(16) == 1 {
            let size = choose(TABLE_BYTES + 1);
            write_integer(0x20, 0x1f, size, &mut block);
            client.resize(size);
        }
        let mut fields: Vec<_> = (0..count).map(|_| client.encode(&mut choose, &mut block)).collect();
        fields.retain(|(name, _)| name != AUTHORITY);
        let end_stream = [0, END_STREAM][choose(2)];
        write_request(&block, end_stream, &mut choose, &mut input);
        expected.push((end_stream, fields));
    }
    let (output, is_ok) = filter(&input, 1000);
    assert!(is_ok, "valid requests are refused");
    let mut output = output.strip_prefix(PREFACE).expect("the preface passes");
    let mut server = Table::default();
    for (end_stream, fields) in expected {
        let header = Header::parse(output.first_chunk().expect("a frame per request"));
        let (block, rest) = output[HEADER_BYTES..].split_at(header.length);
        assert_eq!((header.kind, header.flags), (HEADERS, end_stream | END_HEADERS));
        assert_eq!(server.decode(block), fields);
        output = rest;
    }
    assert!(output.is_empty());
}

/// Returns the output for reads of `step` bytes, and whether the filter accepted the input.
pub(super) fn filter(input: &[u8], step: usize) -> (Vec<u8>, bool) {
    let (mut filter, mut output) = (FrameFilter::default(), Vec::new());
    for read in input.chunks(step) {
        if filter.skip(read.len()) {
            output.extend_from_slice(read);
        } else if filter.push(read, &mut output).is_err() {
            return (output, false);
        }
    }
    (output, true)
}

/// Frames `block` with any padding and priority, and continues it at any byte.
fn write_request(
    block: &[u8],
    end_stream: u8,
    choose: &mut impl FnMut(usize) -> usize,
    output: &mut Vec<u8>,
) {
    let (head, tail) = block.split_at(block.len() - choose(2) * choose(block.len() + 1));
    let (mut flags, mut payload) = (end_stream, head.to_vec());
    if choose(2) == 1 {
        flags |= PRIORITY;
        payload = [&[0; PRIORITY_BYTES][..], &payload].concat();
    }
    if choose(2) == 1 {
        flags |= PADDED;
        payload = [&[3][..], &payload, &[0; 3]].concat();
    }
    let mut write = |kind, flags, payload: &[u8]| {
        Header { length: payload.len(), kind, flags, stream: [0, 0, 0, 1] }.write(output);
        output.extend_from_slice(payload);
    };
    if tail.is_empty() {
        write(HEADERS, flags | END_HEADERS, &payload);
    } else {
        write(HEADERS, flags, &payload);
        write(CONTINUATION, END_HEADERS, tail);
    }
}

/// A model of HPACK's tables with sizes and eviction. Static entries other than `:authority` are
/// placeholders.
struct Table {
    entries: VecDeque<Field>,
    capacity: usize,
}

impl Default for Table {
    fn default() -> Self {
        Self { entries: VecDeque::new(), capacity: TABLE_BYTES }
    }
}

impl Table {
    fn get(&self, index: usize) -> Field {
        match index {
            1 => (AUTHORITY.to_vec(), Vec::new()),
            ..NEWEST_INDEX => (format!("static-{index}").into_bytes(), Vec::new()),
            _ => self.entries[index - NEWEST_INDEX].clone(),
        }
    }

    fn insert(&mut self, field: Field) {
        self.entries.push_front(field);
        self.resize(self.capacity);
    }

    fn resize(&mut self, capacity: usize) {
        self.capacity = capacity;
        let mut size = 0;
        self.entries.retain(|(name, value)| {
            size += 32 + name.len() + value.len();
            size <= capacity
        });
    }

    /// Appends a field in any representation, and returns it.
    fn encode(&mut self, choose: &mut impl FnMut(usize) -> usize, block: &mut Vec<u8>) -> Field {
        let index = match choose(4) {
            0 => 1,
            1 => 1 + choose(NEWEST_INDEX - 1),
            _ => NEWEST_INDEX - 1 + choose(self.entries.len() + 1),
        };
        let (high, mask) = [(0x80, 0x7f), (0x40, 0x3f), (0x40, 0x3f), (0x10, 0x0f), (0, 0x0f)][choose(5)];
        let mut field = self.get(index);
        if high == 0x80 || choose(3) > 0 {
            write_integer(high, mask, index, block);
        } else {
            let (huffman, sent, name): (u8, &[u8], &[u8]) = match choose(3) {
                0 => (0, AUTHORITY, AUTHORITY),
                1 => (0x80, AUTHORITY_HUFFMAN, AUTHORITY),
                _ => (0, b"x", b"x"),
            };
            block.push(high);
            write_integer(huffman, 0x7f, sent.len(), block);
            block.extend_from_slice(sent);
            field.0 = name.to_vec();
        }
        if high != 0x80 {
            let length = [0, 1, 1, 1, 2, 2, 20, 200][choose(8)];
            field.1 = vec![choose(256) as u8; length];
            write_integer(0, 0x7f, length, block);
            block.extend_from_slice(&field.1);
        }
        if high == 0x40 {
            self.insert(field.clone());
        }
        field
    }

    fn decode(&mut self, mut block: &[u8]) -> Vec<Field> {
        let string = |block: &mut &[u8]| read_string(block).expect("a whole string").1.to_vec();
        let mut fields = Vec::new();
        while let Some(&first) = block.first() {
            let mask = (0x7f_u8 >> first.leading_zeros().min(3)).max(0x0f);
            let number = read_integer(&mut block, mask).expect("a whole integer");
            match mask {
                0x7f => fields.push(self.get(number)),
                0x1f => self.resize(number),
                _ => {
                    let name = if number == 0 { string(&mut block) } else { self.get(number).0 };
                    let field = (name, string(&mut block));
                    if mask == 0x3f {
                        self.insert(field.clone());
                    }
                    fields.push(field);
                }
            }
        }
        fields
    }
}
