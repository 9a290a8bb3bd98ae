//! [`TimeExchange`]: what members report to each other about time. It keeps the lifetimes of simple tokens
//! equal on all members, and measures how far their wall clocks differ. JWTs, certificates and the archive
//! depend on those.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use kelson_raft::node::{Bulletin, Node};
use kelson_shared::status::problem_kind::CLOCK_SKEW_MS_MAX;
use parking_lot::Mutex;
use prost::Message;
use tokio::time::Instant;

use super::now::{Now, millis};
use super::tokens::{TokenReport, Tokens};

/// Time for which a measurement counts. Members exchange reports once a second.
const MEASUREMENT_LIFETIME: Duration = Duration::from_secs(5);
/// Least time between two log lines about one peer.
const LOG_EVERY: Duration = Duration::from_secs(60);

/// The message, which `docs/internals/formats.md` describes.
#[derive(Message)]
struct TimeReport {
    #[prost(uint64, tag = "1")]
    wall_ms: u64,
    #[prost(message, optional, tag = "2")]
    tokens: Option<TokenReport>,
}

/// The newest comparison with one peer's wall clock.
struct Measurement {
    offset_ms: i64,
    at: Instant,
    logged_at: Option<Instant>,
}

/// One member's end of the exchange.
pub(crate) struct TimeExchange {
    tokens: Arc<Tokens>,
    peers: Mutex<BTreeMap<u64, Measurement>>,
}

impl TimeExchange {
    pub(super) fn new(tokens: Arc<Tokens>) -> Self {
        Self { tokens, peers: Mutex::default() }
    }

    /// Returns the milliseconds by which the wall clock of `peer` is at least ahead of this member's, or
    /// behind it if negative. It is `None` if the peer is unreachable, or has not sent its time yet.
    pub(crate) fn offset_ms(&self, peer: u64) -> Option<i64> {
        let peers = self.peers.lock();
        let measured = peers.get(&peer)?;
        (measured.at.elapsed() < MEASUREMENT_LIFETIME).then_some(measured.offset_ms)
    }

    /// Follows the members, the retired keys and the wall clock. It must be called every second or so, once
    /// `node` has caught up.
    pub(crate) fn tick(&self, node: &Node) {
        let members: Vec<u64> = node.members().iter().map(|member| member.id).collect();
        self.peers.lock().retain(|peer, _| members.contains(peer));
        if self.tokens.tick(&node.reader().auth(), Now::read()) {
            node.send_bulletin();
        }
    }

    fn record(&self, peer: u64, offset_ms: i64) {
        let (mut peers, at) = (self.peers.lock(), Instant::now());
        let mut logged_at = peers.get(&peer).and_then(|known| known.logged_at);
        if offset_ms.unsigned_abs() > CLOCK_SKEW_MS_MAX
            && logged_at.is_none_or(|logged| at - logged >= LOG_EVERY)
        {
            // The message is etcd's, which operators search their logs for.
            tracing::warn!(
                "remote-peer-id" = format_args!("{peer:x}"),
                "clock-drift" = ?Duration::from_millis(offset_ms.unsigned_abs()),
                "peer-clock" = if offset_ms > 0 { "ahead" } else { "behind" },
                "prober found high clock drift"
            );
            logged_at = Some(at);
        }
        peers.insert(peer, Measurement { offset_ms, at, logged_at });
    }
}

impl Bulletin for TimeExchange {
    fn compose(&self) -> Bytes {
        let now = Now::read();
        let report = TimeReport { wall_ms: millis(now.wall), tokens: Some(self.tokens.report(now)) };
        report.encode_to_vec().into()
    }

    fn receive(&self, peer: u64, message: Bytes, requested_at: Option<Instant>) {
        let now = Now::read();
        let Ok(TimeReport { wall_ms, tokens: Some(tokens) }) = TimeReport::decode(message) else {
            // The peer may have restarted a moment ago, so its last measurement must not count.
            self.peers.lock().remove(&peer);
            self.tokens.meet_peer_without_clocks(now);
            return;
        };
        self.tokens.merge(&tokens, now);
        if let Some(requested_at) = requested_at {
            self.record(peer, proven_offset_ms(wall_ms, now.wall, requested_at.elapsed()));
        }
    }
}

/// Returns by how much a peer's time `peer_ms` lies outside the `round_trip` that has ended at this member's
/// time `arrival`. So neither a slow link nor a paused process looks like a wrong clock.
fn proven_offset_ms(peer_ms: u64, arrival: Duration, round_trip: Duration) -> i64 {
    let nearest = peer_ms.clamp(millis(arrival.saturating_sub(round_trip)), millis(arrival));
    i64::try_from(i128::from(peer_ms) - i128::from(nearest)).unwrap_or(i64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_peer_that_is_rolled_back_stops_counting_immediately() {
        let exchange = crate::security::auth::Authenticator::default().time_exchange;
        exchange.receive(7, exchange.compose(), Some(Instant::now()));
        assert_eq!(exchange.peers.lock().len(), 1);
        exchange.receive(7, Bytes::new(), None);
        assert_eq!(exchange.offset_ms(7), None);
    }

    #[test]
    fn time_in_transit_is_no_offset() {
        let offset = |peer_ms| proven_offset_ms(peer_ms, Duration::from_secs(100), Duration::from_secs(30));
        assert_eq!([68_000, 70_000, 100_000, 101_500, u64::MAX].map(offset), [-2000, 0, 0, 1500, i64::MAX]);
    }
}
