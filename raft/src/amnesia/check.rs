//! The check of a peer connection for lost state.
//!
//! On every connection both members send a report, with their own incarnations and their sightings of others
//! (see [the terms](super)). This file compares the peer's report with this member's records in both
//! directions, passes the findings to [`verdict()`], and carries out the result: it accepts the connection,
//! closes it, or stops this member.

use std::sync::atomic::Ordering;
use std::time::Duration;

use kelson_proto::peer::{self, HistoryReport};
use kelson_storage::mutant;
use tokio::time::Instant;

use super::evidence::{
    INCARNATIONS_MAX, NO_PROGRESS, SIGHTINGS_MAX, contradicts, is_void, progress_of, shows_revert,
};
use super::records::unless_directory_is_gone;
use super::verdict::{Cause, Meeting, Side, Verdict, verdict};
use super::{AmnesiaGuard, Exchange};

/// If a newer incarnation of the peer was sighted at most this long before a connection began, an older
/// report on that connection may merely be delayed. That happens when this member resumes from a pause: it
/// reads its open connections before it accepts those that waited in the backlog.
pub(super) const OVERTAKEN_WITHIN: Duration = Duration::from_secs(1);

impl AmnesiaGuard {
    /// Checks the peer and this member against each other's records, and records the peer durably.
    ///
    /// # Errors
    /// The reason why the two must not exchange Raft messages. If this member is the cause, it is stopping.
    pub(crate) async fn check_peer(&self, exchange: Exchange<'_>) -> Result<(), String> {
        if self.is_new_incarnation(exchange.peer, exchange.report) && !mutant!("wiped-member-votes") {
            // The test for a copy waits for a response from the sighted incarnation. Check first, so that a
            // loss of state is acted on without that delay. The check is repeated below, because the records
            // can change during the wait.
            self.check(exchange)?;
            self.refuse_copy(exchange).await?;
        }
        self.check_and_record(exchange).await
    }

    /// Checks the reports, records the peer, and waits until the records are durable. This part of
    /// [`Self::check_peer`] is repeated while a connection lasts.
    async fn check_and_record(&self, exchange: Exchange<'_>) -> Result<(), String> {
        let peer = exchange.peer;
        // Mutant: reports are neither checked nor recorded.
        if !mutant!("wiped-member-votes") {
            self.check(exchange)?;
            self.record(peer, exchange.report);
        }
        let required_version = {
            let records = self.records.lock();
            // Another connection may have shown that this member must stop.
            if !records.refusal.is_empty() {
                return Err(records.refusal.clone());
            }
            records.required
        };
        // The sighting must be durable before the peer can vote or acknowledge an entry here. Otherwise a
        // restart of this member would lose the only evidence that the peer has done so.
        self.save(required_version, unless_directory_is_gone).await?;
        debug_assert!(
            self.saved.load(Ordering::Acquire) >= required_version,
            "a peer is accepted before its sighting is durable"
        );
        // From here on the peer counts toward the quorum that admits this member.
        self.contacts.send_if_modified(|contacts| {
            let has_room = contacts.len() < SIGHTINGS_MAX || contacts.contains_key(&peer);
            has_room && contacts.insert(peer, true) != Some(true)
        });
        Ok(())
    }

    /// Repeats [`Self::check_peer`] on a connection that has passed it. It waits at most `timeout` for the
    /// disk, so that a member whose disk hangs can still report that to its peers.
    ///
    /// A timeout counts as success. That is safe because the verdict is reached before the wait, and because
    /// the peer's own incarnation was made durable when the connection was opened.
    pub(crate) async fn check_peer_again(
        &self,
        exchange: Exchange<'_>,
        timeout: Duration,
    ) -> Result<(), String> {
        let checking = tokio::time::timeout(timeout, self.check_and_record(exchange));
        checking.await.unwrap_or(Ok(()))
    }

    /// Computes the verdict on `exchange`, and acts on it.
    fn check(&self, exchange: Exchange<'_>) -> Result<(), String> {
        let Exchange { peer, report, .. } = exchange;
        if is_malformed(report) {
            return Err(format!("the incarnation report of member {peer:x} is malformed"));
        }
        let meeting = self.compare(exchange);

        // Two cases are decided without a verdict. A delayed report from an intact peer can look like lost
        // state. Close the connection without accusing the peer, which will dial again.
        let seems_outdated = meeting.peer.is_contradicted && !meeting.differs;
        if seems_outdated && self.may_be_delayed(peer, report, exchange.since) {
            kelson_storage::cover!("delayed_report_refused");
            return Err(format!("this report of member {peer:x} is older than another"));
        }
        // A process that was reverted with its memory always stops. The verdict would spare a member that
        // has a quorum, but this process only remembers a quorum from before the revert.
        if self.is_reverted(report) {
            return Err(self.stop(peer));
        }
        self.act_on(verdict(&meeting), exchange)
    }

    /// Gathers the facts that a verdict on `exchange` needs.
    fn compare(&self, exchange: Exchange<'_>) -> Meeting {
        let Exchange { peer, report, own, theirs, .. } = exchange;
        Meeting {
            own: Side {
                history: own,
                is_known: report.receiver_published
                    || report.sightings.iter().any(|seen| seen.member == self.parts.id),
                is_contradicted: self.is_contradicted_by(report, restore_voids_records(theirs, own)),
            },
            peer: Side {
                history: theirs,
                is_known: self.has_run(peer),
                is_contradicted: self.contradicts(peer, report, restore_voids_records(own, theirs)),
            },
            differs: self.differs_from(peer, theirs, Some(report)),
            is_empty: self.is_empty(),
            is_restored: self.is_restored(),
            is_response: exchange.is_response,
        }
    }

    /// Carries out `verdict`. Unless the connection is accepted, it returns the reason for closing it.
    fn act_on(&self, verdict: Verdict, exchange: Exchange<'_>) -> Result<(), String> {
        let peer = exchange.peer;
        Err(match verdict {
            Verdict::Accept => return Ok(()),
            Verdict::CloseForeign => {
                format!("member {peer:x} is of another history: one of the two was restored or recreated")
            }
            Verdict::CloseOutdated => self.log_lost_state(peer, exchange.report),
            Verdict::IgnoreInformant => {
                format!("member {peer:x} is from before a restore, and has no quorum")
            }
            Verdict::Stop(Cause::LostState) => self.stop(peer),
            Verdict::Stop(Cause::Recreated) => self.stop_as_recreated(peer),
            Verdict::Stop(Cause::OtherHistory) => self.stop_for_quorum(peer, exchange.own.has_quorum),
        })
    }

    /// Whether this member's records prove that `peer`, the sender of `report`, has lost state. If
    /// `may_be_void` is set, a sighting from before a restore of the peer is ignored.
    fn contradicts(&self, peer: u64, report: &peer::IncarnationReport, may_be_void: bool) -> bool {
        let sighting = self.records.lock().sightings.of(peer).copied();
        let is_older_than_sighting = sighting
            .is_some_and(|seen| !(may_be_void && is_void(&seen, report)) && contradicts(&report.own, &seen));
        // A member publishes its name through a leader, and saves that leader's term first. A published
        // member that reports no progress at all must therefore have been wiped.
        let is_wiped = progress_of(report.progress) == NO_PROGRESS && self.parts.store.has_published(peer);
        is_older_than_sighting || is_wiped
    }

    /// Whether the peer's records in `report` prove that this member has lost state. It mirrors
    /// [`Self::contradicts`].
    fn is_contradicted_by(&self, report: &peer::IncarnationReport, may_be_void: bool) -> bool {
        let is_wiped = report.receiver_published && self.is_empty();
        let own = self.own_report();
        let mut sightings = report.sightings.iter().filter(|seen| seen.member == self.parts.id);
        is_wiped
            || sightings
                .any(|seen| !(may_be_void && is_void(seen, &own)) && contradicts(&self.incarnations, seen))
    }

    /// Whether `report` may have come from an intact `peer` and been delayed, so that it is older than the
    /// sighting that contradicts it.
    ///
    /// The connection is closed in either case. A wrong `true` only omits the log line and this exchange's
    /// verdict. The peer still reaches its own verdict from this member's report.
    fn may_be_delayed(&self, peer: u64, report: &peer::IncarnationReport, since: Instant) -> bool {
        let records = self.records.lock();
        let (Some(running), Some(sighting)) = (report.own.last(), records.sightings.of(peer)) else {
            return false;
        };
        let is_recent = |at: &Instant| *at + OVERTAKEN_WITHIN >= since;
        // The peer has restarted since it sent the report, and its next process has reached this member
        // first.
        let is_overtaken =
            running.number < sighting.number && records.sighted_at.get(&peer).is_some_and(is_recent);
        // The reports of one process can arrive out of order, because they travel on several connections. A
        // report from before the peer's first vote makes it look wiped.
        let is_same_process = (running.number, running.nonce) == (sighting.number, sighting.nonce);
        is_overtaken || is_same_process
    }

    /// Whether `report` proves that this process was reverted together with its memory, as in a virtual
    /// machine's snapshot.
    fn is_reverted(&self, report: &peer::IncarnationReport) -> bool {
        let progress = (self.parts.progress)();
        (report.sightings.iter())
            .any(|seen| seen.member == self.parts.id && shows_revert(&self.incarnations, progress, seen))
    }

    /// Logs that `peer` has lost state, once for each of its incarnations. Returns the reason for closing the
    /// connection.
    fn log_lost_state(&self, peer: u64, report: &peer::IncarnationReport) -> String {
        let nonce = report.own.last().map_or(0, |running| running.nonce);
        if self.records.lock().logged.insert(peer, nonce) != Some(nonce) {
            kelson_storage::cover!("peer_accused");
            tracing::error!(
                remote_peer_id = format!("{peer:x}"),
                "the log of a remote peer went back: it runs on an empty or outdated data directory, and is refused"
            );
        }
        format!(
            "member {peer:x} has already been bootstrapped, and runs on an empty or outdated data directory"
        )
    }
}

/// Whether `report` has no incarnation, or exceeds the limits that every member keeps.
fn is_malformed(report: &peer::IncarnationReport) -> bool {
    !(1..=INCARNATIONS_MAX).contains(&report.own.len()) || report.sightings.len() > SIGHTINGS_MAX
}

/// Whether the sightings that `informant` has of the `other` member may be ignored if that member was
/// restored since.
///
/// A restore shows as a jump in the member's term, which [`is_void`] looks for. But if the informant has a
/// history id and the other member does not have the same one, the two belong to different histories, and the
/// informant's sightings stay valid.
fn restore_voids_records(informant: HistoryReport, other: HistoryReport) -> bool {
    informant.id == 0 || informant.id == other.id
}
