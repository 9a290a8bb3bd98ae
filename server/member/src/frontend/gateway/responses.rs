//! [`Responses`]: converts the body of a gRPC response to JSON while it is read.
//!
//! A long message is never complete in memory, so a range of any size stays within the response budget.

use bytes::{Buf, Bytes, BytesMut};
use http::Response;
use http_body_util::BodyExt;
use kelson_shared::rpc::errors::{ClientError, Code};

use super::failure::Failure;
use super::json::schema::Signature;
use super::json::to_json::Printer;
use crate::rpc::Rpc;
use crate::rpc::grpc::PREFIX_BYTES;
use crate::rpc::grpc::encode::ReplyBody;

/// Bytes of a gRPC frame that are converted in one step.
const STEP_BYTES: usize = 32 * 1024;
/// The JSON of a unary response is sent once it has this many bytes. A shorter one gets a `Content-Length`.
const UNARY_PIECE_BYTES: usize = 64 * 1024;
/// The JSON of a stream's message is sent once it has this many bytes. etcd3gw parses each HTTP chunk by
/// itself, so this exceeds an event with two values of the default maximum size.
const STREAM_PIECE_BYTES: usize = 5 * 1024 * 1024;

/// A part of the JSON of one message, which ends between two tokens.
pub(super) struct Piece {
    pub json: Bytes,
    /// Whether it completes its message.
    pub is_last: bool,
}

/// JSON that holds on to its gRPC frame, so that the response counts against the memory budget until the JSON
/// is written.
struct Converted {
    json: Vec<u8>,
    _frame: Bytes,
}

impl AsRef<[u8]> for Converted {
    fn as_ref(&self) -> &[u8] {
        &self.json
    }
}

/// The responses of one call. Each message of a stream is a line `{"result":…}`.
pub(super) struct Responses {
    signature: &'static Signature,
    body: ReplyBody,
    /// The call's status, once it is known.
    status: Option<Result<(), Failure>>,
    /// The newest frame, of which `taken` bytes have been moved to `wire`.
    frame: Bytes,
    taken: usize,
    /// Bytes that are not converted yet: at most one step and one field.
    wire: BytesMut,
    /// The state within a message; `None` between messages.
    printer: Option<Printer>,
}

impl Responses {
    pub(crate) fn new(signature: &'static Signature, response: Response<ReplyBody>) -> Self {
        Self {
            signature,
            status: Failure::status_in(response.headers()),
            body: response.into_body(),
            frame: Bytes::new(),
            taken: 0,
            wire: BytesMut::new(),
            printer: None,
        }
    }

    /// Whether the call has succeeded and all its JSON has been returned.
    pub(crate) fn is_complete(&self) -> bool {
        self.status == Some(Ok(())) && self.printer.is_none()
    }

    /// Returns the next piece, or `None` once the call has succeeded. Not cancel safe.
    pub(crate) async fn next(&mut self) -> Result<Option<Piece>, Failure> {
        let (before, after, piece_bytes) = if self.signature.streams_responses() {
            ("{\"result\":", "}\n", STREAM_PIECE_BYTES)
        } else {
            ("", "", UNARY_PIECE_BYTES)
        };
        if self.printer.is_some() {
            // A client that reads quickly must not keep the runtime from its other tasks.
            tokio::task::yield_now().await;
        }
        let (mut json, is_whole) = (Vec::new(), self.printer.is_none());
        let is_last = loop {
            if self.printer.is_none() && self.wire.len() >= PREFIX_BYTES {
                self.wire.advance(1);
                json.extend_from_slice(before.as_bytes());
                self.printer =
                    Some(Printer::new(self.signature.response(), self.wire.get_u32() as usize, &mut json));
            }
            if let Some(printer) = &mut self.printer
                && printer.print(&mut self.wire, &mut json).map_err(|_| malformed())?
            {
                if is_whole && self.signature.rpc == Rpc::Snapshot {
                    state_empty_blob(&mut json);
                }
                json.extend_from_slice(after.as_bytes());
                self.printer = None;
                break true;
            }
            if json.len() >= piece_bytes {
                break false;
            }
            if !self.fill().await? {
                return if self.printer.is_none() { Ok(None) } else { Err(malformed()) };
            }
        };
        let json = Bytes::from_owner(Converted { json, _frame: self.frame.clone() });
        // Read a unary call's trailers now, so that the metrics record its final status. Any further data is
        // an error.
        if is_last && !self.signature.streams_responses() && self.fill().await? {
            return Err(malformed());
        }
        Ok(Some(Piece { json, is_last }))
    }

    /// Adds one step to `wire`. Returns false if the call has succeeded instead.
    async fn fill(&mut self) -> Result<bool, Failure> {
        while self.taken == self.frame.len() {
            // An idle stream holds no buffer.
            (self.frame, self.taken) = (Bytes::new(), 0);
            if self.wire.is_empty() {
                self.wire = BytesMut::new();
            }
            if let Some(status) = &self.status {
                return status.clone().map(|()| false);
            }
            let Ok(frame) = self.body.frame().await.ok_or_else(malformed)?;
            match frame.into_data() {
                Ok(data) => self.frame = data,
                Err(frame) => self.status = frame.trailers_ref().and_then(Failure::status_in),
            }
        }
        let end = self.frame.len().min(self.taken + STEP_BYTES);
        self.wire.extend_from_slice(&self.frame[self.taken..end]);
        self.taken = end;
        Ok(true)
    }
}

/// The failure for a response that does not match its type, which is a bug in the server.
fn malformed() -> Failure {
    ClientError::other(Code::Internal, "cannot convert the response to JSON").into()
}

/// Adds the empty blob, which JSON would omit, to the object of a snapshot's keepalive. A script that decodes
/// the blob of each line would otherwise write garbage into its backup.
fn state_empty_blob(json: &mut Vec<u8>) {
    const FIELD: &[u8] = br#""blob":"#;
    if !json.windows(FIELD.len()).any(|window| window == FIELD) {
        json.pop();
        json.extend_from_slice(br#","blob":""}"#);
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn each_message_of_a_snapshot_has_one_blob() {
        let mut json = br#"{"version":"3"}"#.to_vec();
        for _ in 0..2 {
            super::state_empty_blob(&mut json);
            assert_eq!(json, br#"{"version":"3","blob":""}"#);
        }
    }
}
