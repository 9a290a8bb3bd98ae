//! [`FieldFilter`]: removes the `:authority` fields from HPACK header blocks (RFC 7541), and decodes no
//! string.
//!
//! A removed field never enters h2's dynamic table, so later references are renumbered. An index counts from
//! the newest entry, so it drops by the number of newer authorities. Sizes need no tracking: h2's table holds
//! a subset of the client's insertions and therefore never evicts an entry before the client does.

use super::BadBlock;

/// The index of `:authority` in the static table (appendix A).
const AUTHORITY_INDEX: usize = 1;
/// The index of the dynamic table's newest entry.
pub(super) const NEWEST_INDEX: usize = 62;
/// `:authority` in the Huffman code (appendix B). A string has only one valid encoding.
pub(super) const AUTHORITY_HUFFMAN: &[u8] = &[0xb8, 0x3b, 0x53, 0x39, 0xec, 0x32, 0x7d, 0x7f];
/// The most bytes of an integer after its first one, as in h2.
const INTEGER_TAIL_BYTES_MAX: usize = 4;

/// The filter of one connection.
#[derive(Debug, Default)]
pub(super) struct FieldFilter {
    /// Bit `n` is set if entry `n` of the client's dynamic table, counted from the newest, is an authority.
    /// The table has at most 128 entries: the server leaves its size at 4,096 bytes, and an entry takes at
    /// least 32.
    authorities: u128,
}

impl FieldFilter {
    /// Appends `block` to `output` without its authorities. Blocks must be passed in the order of the
    /// connection.
    pub(crate) fn filter(&mut self, mut block: &[u8], output: &mut Vec<u8>) -> Result<(), BadBlock> {
        while let Some(&first) = block.first() {
            // The high bits select the representation, and the low bits begin an integer (section 6).
            let (mask, is_literal) = match first {
                0x80.. => (0x7f, false),
                0x40.. => (0x3f, true),
                0x20.. => {
                    let size = read_integer(&mut block, 0x1f)?;
                    write_integer(0x20, 0x1f, size, output);
                    continue;
                }
                _ => (0x0f, true),
            };
            let index = read_integer(&mut block, mask)?;
            let strings = block;
            let renumbered = if is_literal && index == 0 {
                let name = read_string(&mut block)?;
                (name != (false, b":authority") && name != (true, AUTHORITY_HUFFMAN)).then_some(0)
            } else {
                self.renumber(index)?
            };
            if is_literal {
                read_string(&mut block)?;
            }
            if first & 0xc0 == 0x40 {
                self.authorities = self.authorities << 1 | u128::from(renumbered.is_none());
            }
            if let Some(index) = renumbered {
                write_integer(first & !mask, mask, index, output);
                output.extend_from_slice(&strings[..strings.len() - block.len()]);
            }
        }
        Ok(())
    }

    /// Returns h2's index for the client's `index`, or `None` if the entry is an authority.
    fn renumber(&self, index: usize) -> Result<Option<usize>, BadBlock> {
        let Some(age) = index.checked_sub(NEWEST_INDEX) else {
            return Ok((index != AUTHORITY_INDEX).then_some(index));
        };
        if age >= u128::BITS as usize {
            return Err(BadBlock);
        }
        let entry = 1 << age;
        let newer = (self.authorities & (entry - 1)).count_ones() as usize;
        Ok((self.authorities & entry == 0).then_some(index - newer))
    }
}

/// Reads an integer that begins in the bits of `mask` (section 5.1).
pub(super) fn read_integer(block: &mut &[u8], mask: u8) -> Result<usize, BadBlock> {
    let mut value = usize::from(block.split_off_first().ok_or(BadBlock)? & mask);
    if value < usize::from(mask) {
        return Ok(value);
    }
    for position in 0..INTEGER_TAIL_BYTES_MAX {
        let byte = block.split_off_first().ok_or(BadBlock)?;
        value += usize::from(byte & 0x7f) << (7 * position);
        if byte & 0x80 == 0 {
            return Ok(value);
        }
    }
    Err(BadBlock)
}

/// Writes an integer that begins in the bits of `mask`, next to the bits of `high`.
pub(super) fn write_integer(high: u8, mask: u8, value: usize, output: &mut Vec<u8>) {
    let Some(mut rest) = value.checked_sub(usize::from(mask)) else {
        output.push(high | value as u8);
        return;
    };
    output.push(high | mask);
    while rest >= 0x80 {
        output.push(0x80 | rest as u8);
        rest >>= 7;
    }
    output.push(rest as u8);
}

/// Reads a string (section 5.2): whether it is Huffman-coded, and its bytes as they were sent.
pub(super) fn read_string<'a>(block: &mut &'a [u8]) -> Result<(bool, &'a [u8]), BadBlock> {
    let is_huffman = block.first().is_some_and(|first| first & 0x80 != 0);
    let length = read_integer(block, 0x7f)?;
    Ok((is_huffman, block.split_off(..length).ok_or(BadBlock)?))
}
