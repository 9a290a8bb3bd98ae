//! [`Report`]: a member's health as it is sent to its peers, in each incarnation report.

use std::time::Duration;

pub(crate) use kelson_proto::peer::HealthReport as Report;
use kelson_storage::disk::DiskSpace;

use super::disk::DiskState;
use super::{DiskPart, MemberHealth, OneWayLink, Stall};
use crate::config::{LeaderPriority, MEMBERS_MAX};

/// Longest URL that is kept of a received report, in bytes. A DNS name has at most 253.
const URL_BYTES_MAX: usize = 512;

/// Returns a report in which only the fields about the disk are set.
pub(super) fn of_disk(disk: &DiskState) -> Report {
    let micros = |time: Duration| u64::try_from(time.as_micros()).unwrap_or(u64::MAX);
    let stall_of = |part| Some(micros(disk.stall.filter(|stall| stall.part == part)?.duration));
    Report {
        fsync: disk.fsync.map(micros),
        slow_for: micros(disk.slow_for),
        wal_delay: micros(disk.wal_delay),
        database_delay: micros(disk.database_delay),
        wal_stall: stall_of(DiskPart::Wal),
        database_stall: stall_of(DiskPart::Database),
        free_bytes: disk.space.map(|space| space.free_bytes),
        total_bytes: disk.space.map_or(0, |space| space.total_bytes),
        space_pressure: disk.room.pressure.into(),
        room_bytes: disk.room.bytes,
        ..Report::default()
    }
}

/// Cuts the lists of a received report to the length that a cluster can have.
pub(super) fn bounded(mut report: Report) -> Report {
    for list in [
        &mut report.links,
        &mut report.dials_only,
        &mut report.dialed_only_by,
        &mut report.narrow_links,
        &mut report.lagging_followers,
        &mut report.cannot_forward_to,
    ] {
        list.truncate(MEMBERS_MAX);
        list.shrink_to_fit();
    }
    report.http_url = report.http_url.filter(|url| url.len() <= URL_BYTES_MAX);
    report
}

/// Returns how strongly the sender is preferred as the leader.
pub(crate) fn reported_priority(report: &Report) -> LeaderPriority {
    LeaderPriority(report.leader_priority)
}

/// Returns what is stalled, if anything.
pub(crate) fn reported_stall(report: &Report) -> Option<Stall> {
    let wal = report.wal_stall.map(|micros| (DiskPart::Wal, micros));
    let (part, micros) = wal.or(report.database_stall.map(|micros| (DiskPart::Database, micros)))?;
    let duration = Duration::from_micros(micros);
    Some(Stall { part, duration })
}

/// Returns the public form of the report of `member`.
pub(super) fn member_health(report: &Report, member: u64, round_trip: Option<Duration>) -> MemberHealth {
    let outbound = report.dials_only.iter().map(|to| (member, *to));
    let inbound = report.dialed_only_by.iter().map(|from| (*from, member));
    MemberHealth {
        fsync: report.fsync.map(Duration::from_micros),
        stall: reported_stall(report),
        space: report.free_bytes.map(|free| DiskSpace::new(free, report.total_bytes)),
        round_trip,
        one_way_links: outbound.chain(inbound).map(|(from, to)| OneWayLink { from, to }).collect(),
        certificate_expiry: report.certificate_expiry,
        cannot_send_entries: report.cannot_send_entries,
        narrow_links: report.narrow_links.clone(),
        cannot_forward_to: report.cannot_forward_to.clone(),
        leader_priority: reported_priority(report),
        has_replica_flag: report.has_replica_flag,
        http_url: report.http_url.clone(),
    }
}
