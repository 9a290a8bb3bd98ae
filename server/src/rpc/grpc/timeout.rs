//! The `grpc-timeout` header, in which a client says for how long it will wait.

use std::time::Duration;

use http::HeaderMap;

use crate::rpc::errors::{ClientError, Code};

/// Returns the duration in `Grpc-Timeout`, such as `5S`. A missing header or a zero means no timeout.
pub(crate) fn of(request: &HeaderMap) -> Result<Option<Duration>, ClientError> {
    let Some(text) = request.get("grpc-timeout").filter(|text| !text.is_empty()) else {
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
        None => Err(ClientError::other(
            Code::InvalidArgument,
            format!("invalid grpc-timeout: {text}"),
        )),
    }
}
