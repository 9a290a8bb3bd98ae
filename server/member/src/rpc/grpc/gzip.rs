//! Decompression of a request message, with grpc-go's errors.
//!
//! A message can expand a thousandfold, so only short ones are decompressed on the runtime, which also runs
//! Raft.

use std::io::{ErrorKind, Read};

use bytes::Bytes;
use flate2::bufread::MultiGzDecoder;
use kelson_shared::base::blocking::spawn_blocking;
use kelson_shared::rpc::errors::{ClientError, Code};
use tokio::sync::Semaphore;

/// The longest message that is decompressed on the runtime, in bytes before and after.
const INLINE_COMPRESSED_BYTES_MAX: usize = 4 * 1024;
const INLINE_PLAIN_BYTES_MAX: usize = 32 * 1024;

/// Two longer messages are decompressed at a time, on the blocking pool. The others wait, still compressed.
static LONG_DECOMPRESSIONS: Semaphore = Semaphore::const_new(2);

/// Returns the decompressed `message`, which may have up to `limit` bytes.
pub(super) async fn decompress(message: Bytes, limit: usize) -> Result<Bytes, ClientError> {
    if message.len() <= INLINE_COMPRESSED_BYTES_MAX {
        match inflate(&message, limit.min(INLINE_PLAIN_BYTES_MAX)) {
            Err(error) if error.code() == Code::ResourceExhausted => {}
            result => return result,
        }
    }
    let permit = LONG_DECOMPRESSIONS.acquire().await;
    let inflating = spawn_blocking(move || {
        let _permit = permit;
        inflate(&message, limit)
    });
    inflating.await.unwrap_or(Err(ClientError::Stopped))
}

/// Stops one byte after `limit` bytes, however far the input would expand.
fn inflate(message: &[u8], limit: usize) -> Result<Bytes, ClientError> {
    let mut decoder = MultiGzDecoder::new(message);
    let has_header = decoder.header().is_some();
    let mut plain = Vec::new();
    let read = decoder.by_ref().take((limit as u64).saturating_add(1)).read_to_end(&mut plain);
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
