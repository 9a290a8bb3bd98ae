//! Protobuf's JSON mapping for etcd's API, directly between JSON text and the wire format.
//!
//! [`scan`] finds the end of a JSON value, [`to_wire`] converts it, and [`to_json`] converts a response as it
//! arrives; [`schema`] holds the types. The accepted input and the error texts are those of Go's
//! `encoding/json` and `protojson`. prost-reflect offers the mapping too, but needs a whole message in
//! memory, rounds numbers with an exponent through `f64`, and refuses `"1e3"` and base64 with line breaks.

mod scalar;
pub(super) mod scan;
pub(super) mod schema;
#[cfg(test)]
mod tests;
pub(super) mod to_json;
pub(super) mod to_wire;

use kelson_shared::rpc::errors::{ClientError, Code};

/// Whether `byte` is white space in JSON.
pub(super) fn is_space(byte: u8) -> bool {
    matches!(byte, b' ' | b'\t' | b'\r' | b'\n')
}

fn invalid(text: String) -> ClientError {
    ClientError::other(Code::InvalidArgument, text)
}
