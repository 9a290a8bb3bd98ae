//! Decompression of a request message, with grpc-go's errors.

use std::io::{ErrorKind, Read};

use bytes::Bytes;
use flate2::bufread::MultiGzDecoder;

use crate::status::{ClientError, Code};

/// Returns the decompressed `message`. Stops one byte after `limit` bytes, however far the input would expand.
pub(super) fn decompress(message: &[u8], limit: usize) -> Result<Bytes, ClientError> {
    let mut decoder = MultiGzDecoder::new(message);
    let has_header = decoder.header().is_some();
    let mut plain = Vec::new();
    let read = decoder
        .by_ref()
        .take((limit as u64).saturating_add(1))
        .read_to_end(&mut plain);
    if let Err(error) = read {
        let text = match (has_header, error.kind()) {
            (false, ErrorKind::UnexpectedEof) => {
                "grpc: failed to decompress the message: unexpected EOF".to_owned()
            }
            (false, _) => "grpc: failed to decompress the message: gzip: invalid header".to_owned(),
            (true, ErrorKind::UnexpectedEof) => {
                "grpc: failed to read decompressed data: unexpected EOF".to_owned()
            }
            (true, _) => format!("grpc: failed to read decompressed data: {error}"),
        };
        return Err(ClientError::other(Code::Internal, text));
    }
    if plain.len() > limit {
        let text = format!("grpc: received message after decompression larger than max {limit}");
        return Err(ClientError::other(Code::ResourceExhausted, text));
    }
    // Keys and values are slices of the message, and would keep the spare capacity alive.
    Ok(plain.into_boxed_slice().into())
}
