//! Inflates the values that kube-apiserver has compressed, as it can from Kubernetes 1.38 on.
//!
//! Such a value is [`COMPRESSED`], the algorithm in one byte, a checksum in four, and a body. The body is
//! the object itself if that did not shrink, and otherwise its length as a varint and a DEFLATE stream.
//! Source: `pkg/storage/value/compression/format.go` in `k8s.io/apiserver`.
//!
//! A value that cannot be inflated counts as unreadable. Only the checks use the result: the commands write
//! the original, compressed bytes.

use std::borrow::Cow;
use std::io::Read;

use flate2::bufread::DeflateDecoder;

/// How a compressed value begins.
pub(super) const COMPRESSED: &[u8] = b"\0k8s";

/// The algorithms.
const STORED: u8 = 0;
const DEFLATE: u8 = 1;

/// The largest plain value that is inflated, in bytes. kube-apiserver accepts requests of 3 MiB.
const PLAIN_BYTES_MAX: u64 = 64 * 1024 * 1024;

/// Returns the object in `value`. A value that is not compressed, or cannot be inflated, is returned as it
/// is.
pub(super) fn inflated(value: &[u8]) -> Cow<'_, [u8]> {
    match value.strip_prefix(COMPRESSED) {
        Some([STORED, _, _, _, _, body @ ..]) => Cow::Borrowed(body),
        Some([DEFLATE, _, _, _, _, body @ ..]) => inflate(body).map_or(Cow::Borrowed(value), Cow::Owned),
        _ => Cow::Borrowed(value),
    }
}

fn inflate(mut rest: &[u8]) -> Option<Vec<u8>> {
    let length = prost::encoding::decode_varint(&mut rest).ok()?;
    let mut plain = Vec::new();
    let mut decoder = DeflateDecoder::new(rest).take(length.min(PLAIN_BYTES_MAX) + 1);
    decoder.read_to_end(&mut plain).ok()?;
    (plain.len() as u64 == length).then_some(plain)
}
