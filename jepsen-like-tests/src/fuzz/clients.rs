//! What the server parses itself of a client's bytes: the gateway's JSON, and HTTP/2 frames.

use kelson_member::testing::{gateway, net};

use super::Input;

/// Treats `bytes` as the body of a request to the gateway.
pub(super) fn gateway_json(bytes: &[u8]) {
    gateway::check_request(bytes);
}

/// Treats `bytes` as what follows the HTTP/2 preface.
pub(super) fn http2_frames(bytes: &[u8]) {
    net::check_any_bytes(bytes);
}

/// Encodes valid requests as `bytes` decide.
pub(super) fn http2_headers(bytes: &[u8]) {
    let mut input = Input::new(bytes);
    net::check_requests(|end| (!input.is_empty()).then(|| input.below(end)));
}
