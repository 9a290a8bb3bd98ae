//! The `grpc-timeout` header, in which a client says for how long it will wait.
//!
//! Only the gateway enforces it. A gRPC client resets its stream at the deadline, which cancels the call,
//! although a write that is already in the log still takes effect. A malformed header of a gRPC call is
//! ignored, where etcd refuses the call.

use std::time::Duration;

use http::{HeaderMap, HeaderName};
use kelson_shared::rpc::errors::{ClientError, Code};

const GRPC_TIMEOUT: HeaderName = HeaderName::from_static("grpc-timeout");

/// Refuses a gRPC call whose timeout is zero, as etcd does. Its client has already given up. Node's `etcd3`
/// repeats a write that has timed out with such a timeout, so serving it would double the write.
pub(crate) fn check_not_expired(request: &HeaderMap) -> Result<(), ClientError> {
    match request.get(GRPC_TIMEOUT).map(|text| text.as_bytes()) {
        Some([b'0', digits @ .., _unit]) if digits.iter().all(|digit| *digit == b'0') => {
            Err(ClientError::ContextDeadlineExceeded)
        }
        _ => Ok(()),
    }
}

/// Returns the duration in `Grpc-Timeout`, such as `5S`. A missing header or a zero means no timeout.
pub(crate) fn of(request: &HeaderMap) -> Result<Option<Duration>, ClientError> {
    let Some(text) = request.get(GRPC_TIMEOUT).filter(|text| !text.is_empty()) else {
        return Ok(None);
    };
    let text = String::from_utf8_lossy(text.as_bytes());
    let units: [(char, u64); 6] = [
        ('H', 3_600_000_000_000),
        ('M', 60_000_000_000),
        ('S', 1_000_000_000),
        ('m', 1_000_000),
        ('u', 1_000),
        ('n', 1),
    ];
    let nanoseconds = units.into_iter().find_map(|(unit, nanoseconds)| {
        let count: u64 = text.strip_suffix(unit)?.parse().ok()?;
        Some(count.saturating_mul(nanoseconds))
    });
    match nanoseconds {
        Some(nanoseconds) => Ok((nanoseconds > 0).then(|| Duration::from_nanos(nanoseconds))),
        None => Err(ClientError::other(Code::InvalidArgument, format!("invalid grpc-timeout: {text}"))),
    }
}
