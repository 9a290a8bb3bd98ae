//! Derives a call's gRPC metadata and timeout from the headers of an HTTP request.

use std::time::Duration;

use http::{HeaderMap, HeaderName, HeaderValue, header};

use crate::rpc::errors::{ClientError, Code};

/// Returns the headers of the gRPC call: `Authorization`, and each `Grpc-Metadata-*` without that prefix.
pub(super) fn forwarded(request: &HeaderMap) -> HeaderMap {
    let mut metadata = HeaderMap::new();
    for value in request.get_all(header::AUTHORIZATION) {
        metadata.append(header::AUTHORIZATION, value.clone());
    }
    for (name, value) in request {
        // Names that begin with `grpc-` control the protocol, which is the gateway's own concern.
        let name = name
            .as_str()
            .strip_prefix("grpc-metadata-")
            .filter(|name| !name.starts_with("grpc-"));
        if let Some(Ok(name)) = name.map(HeaderName::try_from) {
            metadata.append(name, value.clone());
        }
    }
    metadata.insert(header::CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
    metadata
}

/// Returns the duration in `Grpc-Timeout`, such as `5S`. A missing header or a zero means no timeout.
pub(super) fn timeout(request: &HeaderMap) -> Result<Option<Duration>, ClientError> {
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_credentials_and_prefixed_headers_become_metadata() {
        let headers = |pairs: &[(&'static str, &'static str)]| -> HeaderMap {
            pairs
                .iter()
                .map(|&(name, value)| (HeaderName::from_static(name), HeaderValue::from_static(value)))
                .collect()
        };
        let request = headers(&[
            ("authorization", "a"),
            ("token", "not forwarded"),
            ("grpc-metadata-token", "b"),
            ("grpc-metadata-", "no name"),
            ("grpc-metadata-grpc-encoding", "gzip"),
            ("grpc-metadata-content-type", "text/plain"),
        ]);
        let expected = headers(&[
            ("authorization", "a"),
            ("token", "b"),
            ("content-type", "application/grpc"),
        ]);
        assert_eq!(forwarded(&request), expected);
    }
}
