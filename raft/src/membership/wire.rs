//! Conversion of membership changes and their responses to and from peer messages.

use std::io;

use kelson_proto::peer;
use kelson_proto::peer::change_request::Kind;

use super::{MemberChange, Request, Response};
use crate::codec::invalid;
use crate::error::ChangeError;

/// The errors, whose wire number is their position plus one. New ones go at the end.
static ERRORS: [ChangeError; 13] = [
    ChangeError::IdExists,
    ChangeError::PeerUrlExists,
    ChangeError::NotFound,
    ChangeError::NotLearner,
    ChangeError::LearnerNotReady,
    ChangeError::TooManyLearners,
    ChangeError::TooManyMembers,
    ChangeError::NotEnoughStarted,
    ChangeError::Unhealthy,
    ChangeError::StillRunning,
    ChangeError::FeatureLevel(String::new()),
    ChangeError::Timeout,
    ChangeError::Stopped,
];

/// Encodes a request.
pub(crate) fn request_message(request: &Request) -> peer::ChangeRequest {
    let (kind, urls, replaced) = match request.change.clone() {
        MemberChange::AddVoter { peer_urls, .. } => (Kind::AddVoter, peer_urls, 0),
        MemberChange::AddLearner { peer_urls, .. } => (Kind::AddLearner, peer_urls, 0),
        MemberChange::Promote { .. } => (Kind::Promote, Vec::new(), 0),
        MemberChange::Remove { .. } => (Kind::Remove, Vec::new(), 0),
        MemberChange::Update { peer_urls, .. } => (Kind::Update, peer_urls, 0),
        MemberChange::Replace { old, peer_urls, .. } => (Kind::Replace, peer_urls, old),
    };
    peer::ChangeRequest {
        kind: kind.into(),
        id: request.change.id(),
        urls,
        replaced,
        strict: request.strict,
        max_learners: request.max_learners,
        is_repeat: request.is_repeat,
        cluster_id: 0,
    }
}

/// Decodes a request. An unknown kind is an error, and so is a member without an id or without URLs.
pub(crate) fn request_of(message: peer::ChangeRequest) -> io::Result<Request> {
    let (kind, id, peer_urls) = (message.kind(), message.id, message.urls);
    let is_whole = id != 0 && !peer_urls.is_empty();
    let change = match kind {
        Kind::Promote => MemberChange::Promote { id },
        Kind::Remove => MemberChange::Remove { id },
        Kind::Update if !peer_urls.is_empty() => MemberChange::Update { id, peer_urls },
        Kind::AddVoter if is_whole => MemberChange::AddVoter { id, peer_urls },
        Kind::AddLearner if is_whole => MemberChange::AddLearner { id, peer_urls },
        Kind::Replace if is_whole => MemberChange::Replace { old: message.replaced, id, peer_urls },
        _ => {
            return Err(invalid(format!("malformed membership change of kind {}", message.kind)));
        }
    };
    Ok(Request {
        change,
        strict: message.strict,
        max_learners: message.max_learners,
        is_repeat: message.is_repeat,
    })
}

/// Encodes a response.
pub(crate) fn response_message(response: &Response) -> peer::ChangeReply {
    match response {
        Ok(index) => peer::ChangeReply {
            index: index.unwrap_or(0),
            not_leader: index.is_none(),
            ..peer::ChangeReply::default()
        },
        Err(error) => {
            let kind = std::mem::discriminant(error);
            let before = ERRORS.iter().take_while(|other| std::mem::discriminant(*other) != kind);
            peer::ChangeReply {
                error: before.count() as u32 + 1,
                detail: error.to_string(),
                ..peer::ChangeReply::default()
            }
        }
    }
}

/// Decodes a response. An error of a newer release is passed on by its text.
pub(crate) fn response_of(message: peer::ChangeReply) -> Response {
    let Some(position) = (message.error as usize).checked_sub(1) else {
        return Ok((!message.not_leader).then_some(message.index));
    };
    Err(match ERRORS.get(position) {
        Some(ChangeError::FeatureLevel(_)) | None => ChangeError::FeatureLevel(message.detail),
        Some(error) => error.clone(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests_and_responses_survive_the_round_trip() {
        let (id, urls) = (7, || vec!["http://a:1".to_owned()]);
        for change in [
            MemberChange::AddVoter { id, peer_urls: urls() },
            MemberChange::AddLearner { id, peer_urls: urls() },
            MemberChange::Promote { id },
            MemberChange::Remove { id },
            MemberChange::Update { id, peer_urls: urls() },
            MemberChange::Replace { old: 3, id, peer_urls: urls() },
        ] {
            let request = Request { change, strict: true, max_learners: 2, is_repeat: true };
            assert_eq!(request_of(request_message(&request)).unwrap(), request);
        }
        let others = [Ok(None), Ok(Some(9)), Err(ChangeError::FeatureLevel("why".into()))];
        for response in ERRORS.iter().cloned().map(Err).chain(others) {
            assert_eq!(response_of(response_message(&response)), response);
        }
    }

    #[test]
    fn a_member_without_id_or_urls_is_refused() {
        for (kind, id, urls) in [(1, 0, 1), (2, 7, 0), (5, 7, 0), (6, 0, 1), (0, 7, 1), (99, 7, 1)] {
            let urls = vec!["http://a:1".to_owned(); urls];
            assert!(request_of(peer::ChangeRequest { kind, id, urls, ..Default::default() }).is_err());
        }
    }
}
