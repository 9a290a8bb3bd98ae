//! Metrics of this member's disk, links, quorum, elections and certificates. etcd has none of them.

use kelson_raft::health::{DiskPart, Election, MemberHealth};
use kelson_raft::node::Node;
use kelson_shared::base::metrics_text::Text;
use kelson_shared::status::elections::is_recent_failover;
use kelson_shared::tls::Certificates;

/// Writes the metrics of the disk, the links, the quorum and the elections. Peers' reports are left out,
/// because each member is scraped itself.
pub(super) fn write(text: &mut Text, node: &Node) {
    if let Some(health) = node.health(node.id()) {
        disk(text, &health);
        links(text, node, &health);
        text.gauge(
            "kelson_server_leader_priority",
            "The value of --leader-priority; -1 for a witness, and -2 during a shutdown.",
            health.leader_priority.number(),
        );
    }
    text.gauge(
        "kelson_server_unable_to_serve",
        "1 while this member cannot serve writes and linearizable reads.",
        u8::from(node.inability().is_some()),
    );
    space(text, node);
    voters(text, node);
    elections(text, &node.elections());
}

/// Writes which voters this member reaches. A learner or a replica writes no series, because its links do not
/// help to form a quorum.
fn voters(text: &mut Text, node: &Node) {
    let mut family = text.gauges(
        "kelson_cluster_voter_reachable",
        "1 for this voter and each voter that it is connected to, and 0 for the other voters.",
    );
    let view = node.peer_view();
    if view.voters().any(|voter| voter.is_self) {
        for voter in view.voters() {
            let id = format!("{:x}", voter.record.id);
            family.sample(&[("member_id", &id)], u8::from(voter.is_connected));
        }
    }
}

fn elections(text: &mut Text, elections: &[Election]) {
    let failovers = elections.iter().filter(|election| {
        is_recent_failover(election.reason.name(), election.former_leader != 0, election.at.elapsed())
    });
    text.gauge(
        "kelson_server_recent_unplanned_elections",
        "Leader changes of the last 15 minutes that no operator has caused, among the last 16 elections.",
        failovers.count(),
    );
    let mut family = text.gauges(
        "kelson_server_last_election",
        "1 for the reason of the newest election that this member has seen.",
    );
    if let Some(election) = elections.last() {
        family.sample(&[("reason", election.reason.name())], 1);
    }
}

fn disk(text: &mut Text, health: &MemberHealth) {
    let mut family = text.gauges(
        "kelson_disk_stall_seconds",
        "Time for which a stalled WAL or database has made no progress; otherwise 0.",
    );
    for (label, part) in [("wal", DiskPart::Wal), ("database", DiskPart::Database)] {
        let stall = health.stall.as_ref().filter(|stall| stall.part == part);
        family.sample(&[("part", label)], stall.map_or(0.0, |stall| stall.duration.as_secs_f64()));
    }
    let space = health.space;
    for (name, help, bytes) in [
        (
            "kelson_disk_free_bytes",
            "Free space of the fuller of the data and WAL file systems.",
            space.map(|space| space.free_bytes),
        ),
        (
            "kelson_disk_size_bytes",
            "Size of the fuller of the data and WAL file systems.",
            space.map(|space| space.total_bytes),
        ),
    ] {
        let mut family = text.gauges(name, help);
        if let Some(bytes) = bytes {
            family.sample(&[], bytes);
        }
    }
}

/// Writes what a lack of space makes the member do.
fn space(text: &mut Text, node: &Node) {
    text.gauge(
        "kelson_disk_space_pressure",
        "0 with enough space for the database, 1 if it is short, 2 if it is critical, and 3 if puts no longer fit.",
        node.space_pressure(),
    );
    text.gauge(
        "kelson_disk_write_limit_bytes_per_second",
        "The rate to which writes are paced, because a quorum has little free space; 0 without a limit.",
        node.write_bytes_per_second().unwrap_or(0),
    );
    text.gauge(
        "kelson_server_paced_appends",
        "Appends of the leader that this member is holding back.",
        node.paced_appends(),
    );
}

fn links(text: &mut Text, node: &Node, health: &MemberHealth) {
    let mut family = text.gauges(
        "kelson_network_one_way_link",
        "1 while member From can dial member To, but not the reverse.",
    );
    for (peer, _) in node.peer_metrics() {
        for (from, to) in [(node.id(), peer), (peer, node.id())] {
            let is_one_way = (health.one_way_links.iter()).any(|link| (link.from, link.to) == (from, to));
            let (from, to) = (format!("{from:x}"), format!("{to:x}"));
            family.sample(&[("From", &from), ("To", &to)], u8::from(is_one_way));
        }
    }
}

/// Writes the expiry of each certificate file in use, and the earliest among the clients' certificates.
pub(crate) fn certificates(text: &mut Text, certificates: &Certificates) {
    let mut family = text.gauges(
        "kelson_tls_certificate_expiry_timestamp_seconds",
        "Unix time at which the first certificate of a flag's file expires.",
    );
    for expiry in certificates.expiries() {
        family.sample(&[("flag", expiry.flag)], expiry.not_after);
    }
    // It names no client, because the metrics need no login.
    let mut family = text.gauges(
        "kelson_tls_client_certificate_expiry_timestamp_seconds",
        "Unix time at which the first certificate of the last day's clients expires.",
    );
    if let Some(expiry) = certificates.clients.first_expiry() {
        family.sample(&[], expiry);
    }
}
