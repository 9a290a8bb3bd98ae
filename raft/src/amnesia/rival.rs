//! Detection of a copy of a data directory that is started while the original still runs, as on a cloned
//! virtual machine.
//!
//! To the peers, the copy looks like a restart of the member: it reports a new incarnation (process
//! lifetime). If they recorded that as the member's newest incarnation (a *sighting*), the original would
//! appear to run on outdated data, and would stop permanently.
//!
//! So before this member records a new incarnation of a peer, it sends a request over its existing connection
//! to that peer. The code calls this request a *roll call*. If the previously sighted incarnation responds,
//! two processes are running, and the new one is refused as a copy.
//!
//! This only protects availability. If the original does not respond, the copy takes its place like any
//! restarted member, and the original stops when it returns.

use futures::future::BoxFuture;
use kelson_proto::peer;

use super::{AmnesiaGuard, Exchange};

/// Maximum number of refused copies that are remembered for each peer. If a forgotten copy connects again,
/// another roll call detects it, provided that the original still responds.
const COPIES_MAX: usize = 16;

/// Sends a request to the process at the other end of this member's existing connection to a peer.
pub(crate) trait RollCall: Send + Sync {
    /// Requests an incarnation report over the existing connection to `peer`. Returns `None` if there is no
    /// connection or no response.
    ///
    /// If `awaits_first_dial` is set, it first waits until this member's first attempt to connect to `peer`
    /// has succeeded or failed. All waits have a timeout.
    fn call(&self, peer: u64, awaits_first_dial: bool)
    -> BoxFuture<'static, Option<peer::IncarnationReport>>;
}

impl AmnesiaGuard {
    /// Sets the [`RollCall`] with which the sighted incarnation is reached. Without one, no copy is detected.
    /// A second call changes nothing.
    pub(crate) fn set_roll_call(&self, roll_call: Box<dyn RollCall>) {
        self.roll_call.get_or_init(|| roll_call);
    }

    /// Whether `report` is from another process of `peer` than the one in this member's sighting.
    pub(super) fn is_new_incarnation(&self, peer: u64, report: &peer::IncarnationReport) -> bool {
        let records = self.records.lock();
        (records.sightings.of(peer)).is_some_and(|seen| !is_running(report, seen.nonce))
    }

    /// Refuses the new incarnation that has sent the report of `exchange`, if the sighted one still runs.
    ///
    /// # Errors
    /// The reason for closing the connection.
    pub(super) async fn refuse_copy(&self, exchange: Exchange<'_>) -> Result<(), String> {
        let Exchange { peer, report, .. } = exchange;
        let is_known_copy = (self.records.lock().copies.get(&peer))
            .is_some_and(|copies| copies.iter().any(|copy| has_run_as(report, *copy)));
        // A known copy is refused without a roll call, because it would otherwise take over while the
        // original restarts and cannot respond. The exception is a `report` that came in response to this
        // member's own request. The copy then listens at the member's peer URL, which shows that an operator
        // has moved the member there.
        if is_known_copy && !exchange.is_response {
            return Err(refusal(peer));
        }
        let (Some(roll_call), Some(running)) = (self.roll_call.get(), report.own.last()) else {
            return Ok(());
        };
        // If this member is still starting, it may not be connected to the original yet, so the roll call
        // waits for the first connection attempt. It does not wait if the peer is starting too, because each
        // would wait for the other. A member reports its sightings of third members only after its startup
        // wait (see `report_for`), so such a sighting shows that the peer has finished starting.
        let has_peer_heard = report.sightings.iter().any(|seen| seen.member != self.parts.id);
        let awaits_first_dial = !self.has_heard() && has_peer_heard && !exchange.is_response;
        let Some(response) = roll_call.call(peer, awaits_first_dial).await else {
            return Ok(());
        };

        let mut records = self.records.lock();
        let is_sighted = (records.sightings.of(peer)).is_some_and(|seen| is_running(&response, seen.nonce));
        // There are two processes only if the responder is the sighted one. It may instead be the sender of
        // `report` itself, or a later run on the same directory.
        if !is_sighted || has_run_as(&response, running.nonce) {
            return Ok(());
        }
        if !is_known_copy {
            let copies = records.copies.entry(peer).or_default();
            copies.truncate(COPIES_MAX - 1);
            copies.insert(0, running.nonce);
            tracing::error!(
                remote_peer_id = format!("{peer:x}"),
                "a second process runs on a copy of a remote peer's data directory, and is refused"
            );
        }
        Err(refusal(peer))
    }
}

/// Whether the sender of `report` is the incarnation with `nonce`.
fn is_running(report: &peer::IncarnationReport, nonce: u64) -> bool {
    report.own.last().is_some_and(|running| running.nonce == nonce)
}

/// Whether the sender of `report` is the incarnation with `nonce`, or a later one on the same directory.
fn has_run_as(report: &peer::IncarnationReport, nonce: u64) -> bool {
    report.own.iter().any(|own| own.nonce == nonce)
}

fn refusal(peer: u64) -> String {
    format!(
        "member {peer:x} already runs elsewhere, and this process has a copy of its data directory. Stop this process. To clone \
         the cluster, run `kelson snapshot save`, and `kelson snapshot restore` with a new --initial-cluster-token"
    )
}
