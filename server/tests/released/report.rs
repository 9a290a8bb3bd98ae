//! Everything that a member serves of its persistent state, as text. The release wrote the expected reports
//! with this same code.

use kelson_launcher::client::everything;
use kelson_launcher::watching::on_range;
use kelson_proto::etcdserverpb::{self as pb, alarm_request::AlarmAction};
use kelson_proto::mvccpb::{Event, KeyValue};
use prost::Message;

use crate::released::member::Running;

/// Longer values are reported by length and checksum.
const VALUE_BYTES_MAX: usize = 32;

/// Reports ids, members, alarms, leases, keys, and the history since the compaction.
pub async fn report(member: &Running) -> String {
    let present = range(member, 0).await.expect("range succeeds");
    let header = present.header.expect("a header");
    let compacted = hash_kv(member, 0).await.compact_revision;
    let mut lines = vec![
        format!("revision {}", header.revision),
        format!("compacted {compacted}"),
        format!("below it: {}", range(member, compacted - 1).await.expect_err("it is compacted").message()),
        format!("cluster {:x} member {:x}", header.cluster_id, header.member_id),
    ];
    for listed in member.member_list().await.members {
        lines.push(format!("listed {:x} {} {:?}", listed.id, listed.name, listed.peer_ur_ls));
    }
    for alarm in member.alarm(AlarmAction::Get, 0).await {
        lines.push(format!("alarm {:x} {:?}", alarm.member_id, alarm.alarm()));
    }
    lines.extend(leases(member).await);
    for encoded in present.kvs {
        lines.push(format!("key {}", pair(&KeyValue::decode(encoded).expect("a valid pair"))));
    }
    for revision in compacted..=header.revision {
        let past = range(member, revision).await.expect("range succeeds");
        let crc = crc32fast::hash(&past.kvs.concat());
        lines.push(format!("range at {revision}: {} keys, crc32 {crc:08x}", past.count));
    }
    for revision in compacted + 1..=header.revision {
        lines.push(format!("HashKV at {revision}: {:08x}", hash_kv(member, revision).await.hash));
    }
    lines.extend(events(member, compacted, header.revision).await);
    lines.join("\n") + "\n"
}

/// The revision that `report` was made at.
pub fn revision_in(report: &str) -> u64 {
    let revision = report.lines().next().and_then(|line| line.strip_prefix("revision "));
    revision.expect("the first line").parse().expect("a number")
}

async fn range(member: &Running, revision: i64) -> Result<pb::RangeResponse, tonic::Status> {
    let request = pb::RangeRequest { revision, ..everything() };
    member.range(request).await
}

async fn hash_kv(member: &Running, revision: i64) -> pb::HashKvResponse {
    member.hash_kv(revision).await.expect("HashKV succeeds")
}

async fn leases(member: &Running) -> Vec<String> {
    let listed = member.lease().lease_leases(pb::LeaseLeasesRequest {}).await;
    let mut lines = Vec::new();
    for lease in listed.expect("lease list succeeds").into_inner().leases {
        let mut found = member.time_to_live(lease.id).await.expect("time to live succeeds");
        found.keys.sort();
        lines.push(format!("lease {} ttl {} keys {:?}", found.id, found.granted_ttl, found.keys));
    }
    lines.sort();
    lines
}

/// The watch events of the revisions `from..=to`.
async fn events(member: &Running, from: i64, to: i64) -> Vec<String> {
    let mut watch = member.watch();
    let create = pb::WatchCreateRequest { start_revision: from, prev_kv: true, ..on_range("\0", "\0") };
    watch.created(create).await;
    let (mut lines, mut reached) = (Vec::new(), 0);
    while reached < to {
        let response = watch.next().await;
        assert!(!response.canceled, "{response:?}");
        for encoded in response.events {
            let event = Event::decode(encoded).expect("a valid event");
            let kv = event.kv.as_ref().expect("an event has a pair");
            reached = kv.mod_revision;
            let previous = event.prev_kv.as_ref().map_or_else(|| "none".to_owned(), pair);
            lines.push(format!("event {:?} {}; previous {previous}", event.r#type(), pair(kv)));
        }
    }
    lines
}

fn pair(pair: &KeyValue) -> String {
    let value = match pair.value.len() {
        0..=VALUE_BYTES_MAX => format!("{:?}", pair.value),
        bytes => format!("({bytes} bytes, crc32 {:08x})", crc32fast::hash(&pair.value)),
    };
    format!(
        "{:?}={value} create {} mod {} version {} lease {}",
        pair.key, pair.create_revision, pair.mod_revision, pair.version, pair.lease
    )
}
