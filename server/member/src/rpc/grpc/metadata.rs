//! The metadata that etcd's clients send with a call.

use http::{HeaderMap, HeaderName};
use kelson_shared::rpc::errors::ClientError;

/// The metadata in which etcd's Go client names its version. A lookup by a string would parse the name for
/// every call.
pub(super) const CLIENT_API_VERSION: HeaderName = HeaderName::from_static("client-api-version");

/// The metadata with which a call requires a leader. Source: etcd's `MetadataRequireLeaderKey`.
const HAS_LEADER: HeaderName = HeaderName::from_static("hasleader");

/// Refuses a client version that is not UTF-8.
pub(crate) fn check_client_version(headers: &HeaderMap) -> Result<(), ClientError> {
    match headers.get(CLIENT_API_VERSION) {
        Some(version) if std::str::from_utf8(version.as_bytes()).is_err() => {
            Err(ClientError::InvalidClientApiVersion)
        }
        _ => Ok(()),
    }
}

/// Whether the caller requires a leader. Only the exact value `true`, and only the first one, counts.
pub(crate) fn needs_leader(headers: &HeaderMap) -> bool {
    headers.get(HAS_LEADER).is_some_and(|value| value == "true")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_exact_first_value_asks_for_a_leader() {
        let mut headers = HeaderMap::new();
        assert!(!needs_leader(&headers));
        headers.append("hasleader", "TRUE".parse().expect("valid value"));
        headers.append("hasleader", "true".parse().expect("valid value"));
        assert!(!needs_leader(&headers));
        headers.insert("hasleader", "true".parse().expect("valid value"));
        assert!(needs_leader(&headers));
    }

    #[test]
    fn client_version_must_be_utf8_when_given() {
        let mut headers = HeaderMap::new();
        assert_eq!(check_client_version(&headers), Ok(()));
        let version = |bytes: &[u8]| http::HeaderValue::from_bytes(bytes).expect("valid value");
        headers.insert("client-api-version", version(b"3.7"));
        assert_eq!(check_client_version(&headers), Ok(()));
        headers.insert("client-api-version", version(b"\xff\xfe"));
        assert_eq!(check_client_version(&headers), Err(ClientError::InvalidClientApiVersion));
    }
}
