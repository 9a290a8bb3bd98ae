//! The encoding of lease requests that are forwarded to the leader. It is protobuf, so that a later version
//! can add fields.

use bytes::Bytes;
use prost::Message;

use super::LeaseError;

/// A keepalive or time-to-live request to the leader.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct Request {
    /// The lease's id.
    #[prost(sint64, tag = "1")]
    pub(crate) id: i64,
    /// Whether it is a time-to-live request rather than a keepalive.
    #[prost(bool, tag = "2")]
    pub(crate) is_time_to_live: bool,
    /// Whether the attached keys are wanted.
    #[prost(bool, tag = "3")]
    pub(crate) keys: bool,
}

/// The leader's response.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct Reply {
    /// For a keepalive, the granted TTL or 0. For a time-to-live request, the remaining seconds or -1.
    #[prost(sint64, tag = "1")]
    pub(crate) ttl: i64,
    /// For a time-to-live request, the granted TTL or 0.
    #[prost(sint64, tag = "2")]
    pub(crate) granted_ttl: i64,
    /// For a time-to-live request, the attached keys if they were requested.
    #[prost(bytes = "bytes", repeated, tag = "3")]
    pub(crate) keys: Vec<Bytes>,
    /// The number of an error in [`REFUSALS`], or 0 on success.
    #[prost(uint32, tag = "4")]
    pub(crate) refusal: u32,
}

/// The wire number of each error.
const REFUSALS: [(u32, LeaseError); 5] = [
    (1, LeaseError::NotPrimary),
    (2, LeaseError::ApplyTimeout),
    (3, LeaseError::Timeout),
    (4, LeaseError::NoLeader),
    (5, LeaseError::Stopped),
];

impl Reply {
    /// Creates the response to a keepalive, in which a `ttl` of 0 means that the lease is gone.
    pub(crate) fn renewed(ttl: i64) -> Self {
        Self { ttl, ..Self::default() }
    }

    /// Encodes a response or an error.
    pub(crate) fn encode_result(result: Result<Self, LeaseError>) -> Bytes {
        let reply = result.unwrap_or_else(|error| {
            let found = REFUSALS.iter().find(|(_, refusal)| *refusal == error);
            Self { refusal: found.map_or(1, |(number, _)| *number), ..Self::default() }
        });
        reply.encode_to_vec().into()
    }

    /// Decodes the output of [`Reply::encode_result`]. Malformed bytes and unknown errors become
    /// [`LeaseError::NotPrimary`], which the caller retries.
    pub(crate) fn decode_result(bytes: Bytes) -> Result<Self, LeaseError> {
        let reply = Self::decode(bytes).map_err(|_corrupt| LeaseError::NotPrimary)?;
        if reply.refusal == 0 {
            return Ok(reply);
        }
        let found = REFUSALS.iter().find(|(number, _)| *number == reply.refusal);
        Err(found.map_or(LeaseError::NotPrimary, |(_, refusal)| *refusal))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn answers_and_refusals_survive_the_wire() {
        let reply = Reply {
            ttl: -1,
            granted_ttl: 9_000_000_000,
            keys: vec![Bytes::from_static(b"a"), Bytes::new()],
            refusal: 0,
        };
        for result in [
            Ok(reply),
            Ok(Reply::default()),
            Err(LeaseError::NotPrimary),
            Err(LeaseError::ApplyTimeout),
            Err(LeaseError::Timeout),
            Err(LeaseError::NoLeader),
            Err(LeaseError::Stopped),
        ] {
            assert_eq!(Reply::decode_result(Reply::encode_result(result.clone())), result);
        }
        assert_eq!(Reply::decode_result(Bytes::from_static(b"\xff\xff")), Err(LeaseError::NotPrimary));
    }
}
