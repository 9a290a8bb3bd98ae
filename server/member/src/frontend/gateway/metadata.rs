//! Derives a call's gRPC metadata from the headers of an HTTP request.

use http::{HeaderMap, HeaderName, HeaderValue, header};

/// Returns the headers of the gRPC call: `Authorization`, and each `Grpc-Metadata-*` without that prefix.
pub(super) fn forwarded(request: &HeaderMap) -> HeaderMap {
    let mut metadata = HeaderMap::new();
    for value in request.get_all(header::AUTHORIZATION) {
        metadata.append(header::AUTHORIZATION, value.clone());
    }
    for (name, value) in request {
        // Names that begin with `grpc-` control the protocol, which is the gateway's own concern.
        let name = name.as_str().strip_prefix("grpc-metadata-").filter(|name| !name.starts_with("grpc-"));
        if let Some(Ok(name)) = name.map(HeaderName::try_from) {
            metadata.append(name, value.clone());
        }
    }
    metadata.insert(header::CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
    metadata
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
        let expected =
            headers(&[("authorization", "a"), ("token", "b"), ("content-type", "application/grpc")]);
        assert_eq!(forwarded(&request), expected);
    }
}
