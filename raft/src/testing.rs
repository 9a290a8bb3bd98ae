//! Entry points for fuzzers and the simulation: the decoding of a peer's bytes, without a connection.

use std::io;

use bytes::{Bytes, BytesMut};
use kelson_proto::peer;

use crate::codec::{decode_membership, log_id_of, vote_of};
use crate::membership::wire::{request_of, response_of};
use crate::network::frame::{Frame, Kind, take_frame};
use crate::peer_service::validate::{append_request, proposals, vote_request};
use crate::replication::append::append_result;
use crate::replication::reported_vote::Exchange;

/// The id of the member that receives the bytes.
const OWN: u64 = 1;

/// Decodes `bytes` as a connection's stream: its frames, and the message in each.
pub fn read_frames(bytes: &[u8]) {
    let mut buffer = BytesMut::from(bytes);
    while let Ok(Some(frame)) = take_frame(&mut buffer) {
        // An error would end the connection, and is as good as a message.
        let _ = read(frame);
    }
}

/// Decodes the body of a frame that has passed its checksum. An unknown kind is ignored.
pub fn read_message(kind: u8, body: &[u8]) {
    if let Some(kind) = Kind::of(kind) {
        let body = Bytes::copy_from_slice(body);
        // As above.
        let _ = read(Frame { kind, body });
    }
}

/// Describes the consensus messages among the whole frames in `bytes`. It leaves out heartbeats, and the
/// responses to appends unless they are refusals.
pub fn describe_frames(bytes: &[u8]) -> Vec<String> {
    let mut buffer = BytesMut::from(bytes);
    let frames = std::iter::from_fn(|| take_frame(&mut buffer).ok().flatten());
    frames.filter_map(describe).collect()
}

fn describe(frame: Frame) -> Option<String> {
    use peer::append_reply::Outcome;
    let id = |id: Option<peer::LogId>| id.map_or("none".to_owned(), |id| format!("{}.{}", id.term, id.index));
    Some(match frame.kind {
        kind @ (Kind::Vote | Kind::PreVote) => {
            let request: peer::VoteRequest = frame.message().ok()?;
            format!("{kind:?} for term {}, last entry {}", request.vote?.term, id(request.last))
        }
        Kind::VoteReply => match frame.message::<peer::VoteReply>().ok()?.granted {
            true => "granted".to_owned(),
            false => "refused".to_owned(),
        },
        Kind::Append => {
            let request: peer::AppendRequest = frame.message().ok()?;
            format!("Append up to {}, committed {}", id(request.entries.last()?.id), id(request.commit))
        }
        Kind::AppendReply => match frame.message::<peer::AppendReply>().ok()?.outcome? {
            Outcome::Accepted(_) => return None,
            Outcome::Conflict(at) => format!("conflict at {}", id(Some(at))),
            Outcome::HigherVote(vote) => format!("refused: it is term {}", vote.term),
        },
        kind @ (Kind::Transfer
        | Kind::Forward
        | Kind::ReadIndex
        | Kind::ReadIndexReply
        | Kind::VoteCheck
        | Kind::VoteCheckReply
        | Kind::SnapshotBegin) => format!("{kind:?}"),
        _ => return None,
    })
}

/// As whoever gets a frame of this kind does.
fn read(frame: Frame) -> io::Result<()> {
    match frame.kind {
        Kind::Hello => {
            decode_membership(frame.message::<peer::Hello>()?.membership)?;
        }
        Kind::Change => {
            request_of(frame.message()?)?;
        }
        Kind::ChangeReply => {
            let _: Result<_, _> = response_of(frame.message()?);
        }
        Kind::Cluster => {
            frame.message::<peer::ClusterRequest>()?;
        }
        Kind::Adoption => {
            frame.message::<peer::AdoptionRequest>()?;
        }
        Kind::AdoptionReply => {
            frame.message::<peer::AdoptionReply>()?;
        }
        Kind::ClusterReply => {
            frame.message::<peer::ClusterReply>()?;
        }
        Kind::IncarnationReport => {
            frame.message::<peer::IncarnationReport>()?;
        }
        Kind::Append => {
            append_request(frame, OWN)?;
        }
        Kind::AppendReply => {
            let exchange = Exchange { own: OWN, term: 1, peer: OWN + 1 };
            let _: Result<_, _> = append_result(&frame.message()?, exchange)?;
        }
        Kind::Vote | Kind::PreVote => {
            vote_request(frame, OWN, None)?;
        }
        Kind::VoteReply => {
            let reply: peer::VoteReply = frame.message()?;
            vote_of(reply.vote.as_ref())?;
        }
        Kind::Transfer => {
            let request: peer::TransferRequest = frame.message()?;
            vote_of(request.from.as_ref())?;
        }
        Kind::TransferReply => {
            let reply: peer::TransferReply = frame.message()?;
            vote_of(reply.expected_vote.as_ref())?;
        }
        Kind::SnapshotBegin => {
            let begin: peer::SnapshotBegin = frame.message()?;
            vote_of(begin.vote.as_ref())?;
            let _ = begin.last.as_ref().map(log_id_of);
            decode_membership(begin.membership)?;
        }
        // The image has a target of its own.
        Kind::SnapshotData | Kind::SnapshotEnd | Kind::SnapshotProgress | Kind::Alive => {}
        Kind::SnapshotReply => {
            frame.message::<peer::SnapshotReply>()?;
        }
        Kind::Forward => {
            proposals(frame)?;
        }
        Kind::ReadIndex => {
            let request: peer::ReadIndexRequest = frame.message()?;
            request.vote.as_ref().map(|vote| vote_of(Some(vote))).transpose()?;
        }
        Kind::ReadIndexReply => {
            frame.message::<peer::ReadIndexReply>()?;
        }
        Kind::LeaderRequest => {
            frame.message::<peer::LeaderRequest>()?;
        }
        Kind::LeaderReply => {
            frame.message::<peer::LeaderReply>()?;
        }
        Kind::StateHash => {
            frame.message::<peer::StateHashRequest>()?;
        }
        Kind::StateHashReply => {
            frame.message::<peer::StateHashReply>()?;
        }
        Kind::VoteCheck => {
            frame.message::<peer::VoteCheck>()?;
        }
        Kind::VoteCheckReply => {
            let reply: peer::VoteCheckReply = frame.message()?;
            reply.vote.as_ref().map(|vote| vote_of(Some(vote))).transpose()?;
        }
    }
    Ok(())
}
