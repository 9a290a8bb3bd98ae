//! Classifies the status of a failed call: what has caused it, and whether the call may be repeated.
//!
//! etcd gives one gRPC code to several errors, so only their texts distinguish them.

use std::error::Error;

use kelson_shared::rpc::errors::ClientError;
use tonic::{Code, Status};

use crate::common::connection::failure::is_refused;

/// Whether a call that has failed with `status` may succeed on another connection, or with a new token.
pub(crate) fn is_transient(status: &Status) -> bool {
    match status.code() {
        Code::InvalidArgument => is_about_token(status.message()),
        Code::PermissionDenied | Code::FailedPrecondition | Code::OutOfRange | Code::Unimplemented => false,
        _ => true,
    }
}

/// Whether an error's `text` says that the token has expired, or is older than a change of users and roles.
pub fn is_about_token(text: &str) -> bool {
    text.contains("invalid auth token") || text.contains("revision of auth store is old")
}

/// Whether a member has refused a call for its credentials, or for the lack of them.
pub(crate) fn is_about_user(status: &Status) -> bool {
    matches!(status.code(), Code::InvalidArgument | Code::PermissionDenied | Code::Unauthenticated)
}

/// Whether a change that has failed with `status` may have taken effect, or may still do so.
pub(crate) fn has_unknown_outcome(status: &Status) -> bool {
    let text = status.message();
    match status.code() {
        _ if is_refused(status) => false,
        _ if !is_from_member(status) => true,
        Code::Unavailable => text != ClientError::Unhealthy.text() && !is_no_leader(status),
        Code::Cancelled | Code::Internal => true,
        // etcd gives this code to some refusals, and to some timeouts.
        Code::Unknown => {
            ["timed out", "deadline exceeded", "canceled"].iter().any(|words| text.contains(words))
        }
        _ => false,
    }
}

/// Whether a member has refused a call because it has no leader.
pub(super) fn is_no_leader(status: &Status) -> bool {
    status.message() == ClientError::NoLeader.text()
}

/// Whether `status` is a member's response, as opposed to a failed connection or a timeout.
pub(super) fn is_from_member(status: &Status) -> bool {
    status.source().is_none() && status.code() != Code::DeadlineExceeded
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_refusal_rules_out_that_a_change_takes_effect() {
        let is_unknown = |error: ClientError| {
            has_unknown_outcome(&Status::new(i32::from(error.code().number()).into(), error.text()))
        };
        let timeouts = [
            ClientError::Timeout,
            ClientError::TimeoutDueToLeaderFail,
            ClientError::LeaderTransferTimeout,
            ClientError::ContextDeadlineExceeded,
            ClientError::LeaderChanged,
            ClientError::Stopped,
        ];
        assert_eq!(timeouts.map(is_unknown), [true; 6]);
        let refusals = [
            ClientError::Unhealthy,
            ClientError::NoLeader,
            ClientError::MemberNotFound,
            ClientError::NoSpace,
            ClientError::PermissionDenied,
            ClientError::MemberNotEnoughStarted.without_code(),
        ];
        assert_eq!(refusals.map(is_unknown), [false; 6]);
    }
}
