//! Applies the commands of the archive's timeline, and describes what the other commands have changed.

use std::sync::Arc;

use super::Effect;
use crate::archive::{AlarmRecord, Cause, Feed, MemberName, Record, Timeline};
use crate::command::{AlarmAction, Command, TimelineChange};
use crate::error::Rejected;
use crate::store::outcome::{Applied, EventBatch};
use crate::store::state::State;

/// What a record is assumed to take besides its variable parts, in bytes.
const RECORD_BYTES: usize = 48;

/// Returns the record of `command` from member `origin`, without its results; `None` if the archive does not
/// need one.
pub(super) fn describe(command: &Command, origin: u64) -> Option<Record> {
    let (cause, lease, ttl) = match *command.inner() {
        Command::Put(_) => (Cause::Put, 0, 0),
        Command::DeleteRange(_) => (Cause::Delete, 0, 0),
        Command::Txn(_) => (Cause::Txn, 0, 0),
        Command::LeaseGrant { id, ttl } => (Cause::LeaseGrant, id, ttl),
        Command::LeaseRevoke { id, expiry_term: None } => (Cause::LeaseRevoke, id, 0),
        Command::LeaseRevoke { id, .. } => (Cause::LeaseExpiry, id, 0),
        Command::Alarm { action: AlarmAction::Get, .. } => return None,
        Command::Alarm { .. } | Command::QuotaExceeded { .. } => (Cause::Alarms, 0, 0),
        Command::Auth(ref change) if change.is_about_token_key() => return None,
        Command::Auth(_) => (Cause::Auth, 0, 0),
        Command::Compact { .. }
        | Command::PublishMember { .. }
        | Command::ClusterVersion { .. }
        | Command::SetFeatureLevel { .. }
        | Command::CheckpointLeases { .. }
        | Command::Timeline(_)
        | Command::SetHistoryId { .. }
        | Command::AsUser { .. } => return None,
    };
    Some(Record {
        cause: cause.into(),
        origin,
        user: command.actor().map(|actor| actor.name.to_string()).unwrap_or_default(),
        lease,
        ttl,
        ..Record::default()
    })
}

impl State {
    /// Begins a timeline of the archive, or ends the open segment of the current one.
    pub(super) fn change_timeline(&mut self, change: TimelineChange) -> Result<Applied, Rejected> {
        if !self.allows_archive() {
            return Err(Rejected::FeatureLevel);
        }
        // Several members propose the same change, and all but the first have no effect.
        match (change, &mut self.timeline) {
            (TimelineChange::Begin { id, replaces, time_ms }, timeline)
                if id != 0 && id != replaces && timeline.map_or(0, |timeline| timeline.id) == replaces =>
            {
                self.hash.add_archive_mark(id);
                self.hash.add_archive_mark(time_ms);
                *timeline = Some(Timeline::begin(id, time_ms));
            }
            (TimelineChange::Seal { timeline: id, after, archived }, Some(timeline)) if timeline.id == id => {
                timeline.archived = timeline.archived.max(archived.min(timeline.start.index));
                if timeline.start.index == after {
                    timeline.seal();
                }
            }
            _ => {}
        }
        Ok(Applied::Done)
    }

    /// Dates the entry that is about to be applied.
    pub(in crate::store) fn stamp_entry(&mut self, time_ms: u64) {
        if let Some(timeline) = &mut self.timeline {
            timeline.stamp(time_ms);
            self.hash.add_archive_mark(time_ms);
        }
    }

    /// Completes the `record` of a command that has succeeded with `events`, and counts it toward the open
    /// segment. Returns `None` if the command has changed nothing.
    pub(super) fn complete_record(
        &mut self,
        mut record: Record,
        events: Option<&EventBatch>,
    ) -> Option<Record> {
        match record.cause() {
            Cause::Put | Cause::Delete | Cause::Txn if events.is_none() => return None,
            Cause::Alarms => record.alarms = AlarmRecord::of_snapshot(&self.alarms, &self.quota_alarms),
            Cause::Auth => record.auth = self.auth.without_token_key().encoded().clone(),
            _ => {}
        }
        let timeline = self.timeline.as_mut()?;
        let kv_bytes = events.iter().flat_map(|batch| &batch.events).map(|event| event.kv.len());
        let bytes = RECORD_BYTES + record.user.len() + record.auth.len() + 16 * record.alarms.len();
        timeline.change_bytes += (bytes + kv_bytes.sum::<usize>()) as u64;
        record.index = self.applied.map_or(0, |applied| applied.index + 1);
        (record.time_ms, record.revision) = (timeline.time_ms, self.revision);
        Some(record)
    }

    /// Finishes the entry at `index`, and returns the effect if it ends a segment.
    pub(in crate::store) fn end_entry(&mut self, index: u64) -> Option<Effect> {
        let timeline = self.timeline.as_mut()?;
        let end = timeline.end_entry(index, self.hash.value(), self.revision)?;
        let timeline = Box::new(*timeline);
        Some(Effect::Sealed(timeline, end, self.member_names()))
    }

    /// Makes `feed` continue at this state, which was loaded from a database.
    pub(in crate::store) fn restart_feed(&self, feed: &Feed) {
        let (id, start) = self.timeline.map(|timeline| (timeline.id, timeline.start)).unwrap_or_default();
        // Entries without a record, such as a new leader's, leave nothing to be missed.
        let is_empty = self.timeline.is_some_and(|timeline| timeline.change_bytes == 0);
        feed.restart(id, start, is_empty.then(|| self.member_names()));
    }

    fn member_names(&self) -> Vec<MemberName> {
        let names =
            self.members.values().map(|member| MemberName { id: member.id, name: member.name.clone() });
        names.collect()
    }
}

/// Adds `record` with the changes in `events` to the open segment.
pub(in crate::store) fn deliver(feed: &Feed, mut record: Record, events: Option<Arc<EventBatch>>) {
    let events = events.iter().flat_map(|batch| &batch.events);
    record.kvs = events.map(|event| event.kv.clone()).collect();
    feed.add(&record);
}
