//! [`Events`]: compares each revision of the copy with the events of a watch on etcd, which names the key of
//! a difference.

use std::collections::VecDeque;
use std::time::Duration;

use bytes::Bytes;
use kelson_proto::{etcdserverpb as pb, mvccpb};
use kelson_shared::base::key_text;
use kelson_storage::key_value::KeyValue;
use kelson_storage::revision::Revision;
use kelson_storage::store::StoreReader;
use prost::Message;
use tokio::time::Instant;
use tonic::Streaming;

use super::client::{ALL, Etcd, Received, revision_of};
use super::outcome::Interruption;

/// Time without an event after which etcd is asked whether it has that revision.
const EVENT_TIMEOUT: Duration = Duration::from_secs(1);

/// A watch on all keys, which is read only as far as the copy has come.
pub(super) struct Events {
    /// The revision up to which the copy has been compared, or can no longer be.
    pub through: u64,
    /// The newest revision whose events were equal.
    pub matched: u64,
    /// The newest revision that could not be compared.
    pub gap_end: u64,
    /// Whether `gap_end` has advanced since the caller has last cleared this flag.
    pub has_new_gap: bool,
    stream: Option<Streaming<pb::WatchResponse>>,
    /// The rest of one response: each event's revision and record.
    queue: VecDeque<(u64, Bytes)>,
    /// Whether the next response continues the one in `queue`.
    is_fragment: bool,
}

impl Events {
    /// Starts after `revision`.
    pub(super) fn after(revision: u64) -> Self {
        Self {
            through: revision,
            matched: 0,
            gap_end: revision,
            has_new_gap: false,
            stream: None,
            queue: VecDeque::new(),
            is_fragment: false,
        }
    }

    /// Ends the watch until it is needed again. An open watch delays etcd's shutdown.
    pub(super) fn close(&mut self) {
        (self.stream, self.is_fragment) = (None, false);
        self.queue.clear();
    }

    /// Compares up to the revision of `store`, which is at log index `index`.
    pub(super) fn compare(
        &mut self,
        etcd: &Etcd,
        store: &StoreReader,
        index: u64,
    ) -> Result<(), Interruption> {
        while self.through < store.revision() {
            let revision = self.through + 1;
            let Some(theirs) = self.read(etcd, revision, index)? else {
                continue;
            };
            let mut own = Vec::new();
            for sub in 0.. {
                let Some(record) = store.record(Revision::new(revision, sub))? else {
                    break;
                };
                own.push(record);
            }
            if own == theirs {
                self.matched = revision;
            } else if !lacks_only_deletions(&own, &theirs) || !is_compacted(etcd, self.through)? {
                return Err(Interruption::Differs(describe(revision, &own, &theirs)));
            }
            self.through = revision;
        }
        Ok(())
    }

    /// Describes the revision after the copy's last, which only etcd has.
    pub(super) fn describe_next(&mut self, etcd: &Etcd, index: u64) -> Result<Option<String>, Interruption> {
        let revision = self.through + 1;
        Ok(self.read(etcd, revision, index)?.map(|theirs| describe(revision, &[], &theirs)))
    }

    /// Returns etcd's records of `revision`. Returns `None` if etcd has compacted it, which advances
    /// `through`.
    fn read(&mut self, etcd: &Etcd, revision: u64, index: u64) -> Result<Option<Vec<Bytes>>, Interruption> {
        let mut records = Vec::new();
        let mut wait_start = Instant::now();
        loop {
            while self.queue.front().is_some_and(|(at, _)| *at <= revision) {
                records.extend(self.queue.pop_front().map(|(_, record)| record));
            }
            let has_later_revision = !self.queue.is_empty();
            let has_last_fragment = !records.is_empty() && !self.is_fragment;
            if has_later_revision || has_last_fragment {
                return Ok(Some(records));
            }
            let stream = match &mut self.stream {
                Some(stream) => stream,
                stream => stream.insert(etcd.watch(revision)?),
            };
            let received = etcd.next(stream, EVENT_TIMEOUT)?;
            if matches!(received, Received::TimedOut) {
                // etcd's status is not atomic. Only a second call surely shows the revision at `index`.
                if etcd.status()?.raft_applied_index >= index
                    && revision_of(etcd.status()?.header.as_ref()) < revision
                {
                    return Ok(Some(records));
                }
                // Before 3.5.16, a revision that has only deletions vanishes when it becomes the compact
                // revision.
                if records.is_empty() && is_compacted(etcd, self.through)? {
                    self.skip_through(revision);
                    return Ok(None);
                }
                if wait_start.elapsed() > etcd.timeout {
                    return Err(Interruption::Unavailable(format!(
                        "the watch does not deliver revision {revision}"
                    )));
                }
                continue;
            }
            let Received::Message(response) = received else {
                return Err(Interruption::Unavailable("the watch has ended".to_owned()));
            };
            if response.compact_revision > 0 {
                self.skip_through(revision.max(response.compact_revision.cast_unsigned()));
                return Ok(None);
            }
            if response.canceled {
                return Err(Interruption::Unavailable(format!(
                    "the watch was canceled: {}",
                    response.cancel_reason
                )));
            }
            for event in response.events {
                let kv = mvccpb::Event::decode(event).ok().and_then(|event| event.kv);
                let kv = kv.ok_or_else(|| {
                    Interruption::Unavailable("the watch has sent an invalid event".to_owned())
                })?;
                self.queue.push_back((kv.mod_revision.cast_unsigned(), kv.encode_to_vec().into()));
            }
            self.is_fragment = response.fragment;
            wait_start = Instant::now();
        }
    }

    /// Records that the events up to `revision` are lost to a compaction, and closes the watch.
    fn skip_through(&mut self, revision: u64) {
        self.through = revision;
        self.gap_end = revision;
        self.has_new_gap = true;
        self.close();
    }
}

/// Whether etcd has compacted `revision` away.
fn is_compacted(etcd: &Etcd, revision: u64) -> Result<bool, Interruption> {
    Ok(etcd.range(ALL, b"", revision, 1)?.is_none())
}

/// Whether `theirs` is `own` without some deletions.
/// Before 3.5.16, etcd's watches miss the deletions at the compact revision.
fn lacks_only_deletions(own: &[Bytes], theirs: &[Bytes]) -> bool {
    let is_put = |record: &&Bytes| KeyValue::decode(record).is_some_and(|kv| kv.version > 0);
    own.iter().filter(is_put).eq(theirs.iter().filter(is_put)) && theirs.len() < own.len()
}

/// Describes the first difference between two lists of records at `revision`. It shows no value, which could
/// be a secret.
pub(super) fn describe(revision: u64, own: &[Bytes], theirs: &[Bytes]) -> String {
    let place = own.iter().zip(theirs).take_while(|(own, theirs)| own == theirs).count();
    let [own, theirs] =
        [own, theirs].map(|records| records.get(place).and_then(|record| KeyValue::decode(record)));
    let show = |record: Option<KeyValue>| match record {
        None => "nothing".to_owned(),
        Some(kv) if kv.version == 0 => format!("a deletion of {}", key_text::range(kv.key, &[])),
        Some(kv) => format!(
            "{} create_revision:{} mod_revision:{} version:{} lease:{:x} with a value of {} bytes",
            key_text::range(kv.key, &[]),
            kv.create_revision,
            kv.mod_revision,
            kv.version,
            kv.lease,
            kv.value.len()
        ),
    };
    match (show(own), show(theirs)) {
        (own, theirs) if own == theirs => {
            format!("revision {revision}: both have {own}, but the values differ")
        }
        (own, theirs) => format!("revision {revision}: etcd has {theirs}, and Kelson has {own}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn record(key: &[u8], version: i64, value: &[u8]) -> Bytes {
        let kv = KeyValue { key, mod_revision: 7, version, value, ..KeyValue::default() };
        kv.to_bytes()
    }

    #[test]
    fn a_difference_names_the_revision_and_the_key_but_no_value() {
        let (same, deletion) = (record(b"a", 1, b"x"), record(b"b\n", 0, b""));
        assert_eq!(
            describe(7, std::slice::from_ref(&same), &[same.clone(), deletion.clone()]),
            r#"revision 7: etcd has a deletion of key:"b\x0a", and Kelson has nothing"#
        );
        let text = describe(7, &[record(b"a", 1, b"secret")], &[record(b"a", 1, b"hidden")]);
        assert!(
            text.contains(r#"key:"a""#) && text.ends_with("the values differ") && !text.contains("secret")
        );
        assert!(lacks_only_deletions(&[deletion.clone(), same.clone()], std::slice::from_ref(&same)));
        assert!(!lacks_only_deletions(&[deletion.clone(), same], &[deletion]));
    }
}
