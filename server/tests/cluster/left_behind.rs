//! A member that was away for longer than the log remembers comes back through a snapshot.

use std::time::Duration;

use kelson_launcher::client::put;
use kelson_launcher::eventually;
use kelson_launcher::watching::{events, on_range};
use kelson_proto::etcdserverpb as pb;

use crate::cluster::members::Members;
use crate::cluster::settings::{MEMBERS, kelson};

/// Writes before it is looked whether the log has been purged. One at a time, so that each is an entry of its
/// own.
const WRITES_AWAY: usize = 500;

/// Most rounds of [`WRITES_AWAY`] writes. A durable checkpoint, and the purge with it, comes every 1 to 4 s.
const PARTS_MAX: usize = 100;

/// Pause between two such rounds. Purges depend on time, so more writes would only take CPU from other tests.
const PART_PAUSE: Duration = Duration::from_millis(500);

/// What a leader logs when it lets go of entries, before the last index of which it does.
const PURGED: &str = "\"purge_index\":";

/// Purges past the member's place that make sure: one waits while entries are on their way to the member,
/// which they are until the next attempt to reach it has failed.
const PURGES: usize = 3;

/// What a member logs when it takes the leader's state for its own. Tests of the process may read its log:
/// nothing else tells a snapshot from a long catch-up.
pub const INSTALLED: &str = "installed a snapshot from the leader";

/// Flags of members whose log reaches back for a moment only.
pub const SHORT_LOG: [&str; 2] = ["--snapshot-count=100", "--snapshot-catchup-entries=50"];

/// What a watcher from the first revision saw.
#[derive(Debug, PartialEq, Eq)]
enum Seen {
    Revisions(Vec<i64>),
    CompactedAt(i64),
}

#[tokio::test]
async fn a_member_left_behind_comes_back_through_a_snapshot() {
    let mut cluster = Members::start_light(&kelson(), &SHORT_LOG).await;
    let away = (cluster.leader(0).await + 1) % MEMBERS;
    let writer = cluster.client((away + 1) % MEMBERS);
    let first = writer.put("k/before", "").await;
    write_past(&mut cluster, away, "k/away").await;

    let last = come_back(&mut cluster, away).await;
    println!("left behind: {} entries behind: back through a snapshot, hashes equal at {last}", last - first);
    let seen = watch(&cluster, away, first, last).await;
    assert_eq!(seen, Seen::Revisions((first..=last).collect()));
    println!(
        "left behind: a watcher on the member from revision {first} saw all {} events",
        last - first + 1
    );

    // Once more, with a compaction that the member has not seen.
    write_past(&mut cluster, away, "k/again").await;
    let survivor = cluster.client((away + 1) % MEMBERS);
    let compacted = survivor.revision().await - 10;
    survivor.compact(compacted).await.expect("compaction succeeds");
    write(&survivor, "k/later").await;
    let last = come_back(&mut cluster, away).await;
    let seen = watch(&cluster, away, first, last).await;
    assert_eq!(seen, Seen::CompactedAt(compacted));
    println!(
        "left behind: after a compaction the watcher from {first} was cancelled with compact revision {compacted}"
    );
    let seen = watch(&cluster, away, compacted + 1, last).await;
    assert_eq!(seen, Seen::Revisions((compacted + 1..=last).collect()));
}

/// The install is slow enough for a durable checkpoint, and thus a purge, to happen on the leader meanwhile.
#[tokio::test]
async fn one_snapshot_is_enough_under_steady_writes() {
    catch_up_under_steady_writes(false).await;
}

#[tokio::test]
async fn one_snapshot_is_enough_if_the_log_is_purged_during_its_handshake() {
    catch_up_under_steady_writes(true).await;
}

async fn catch_up_under_steady_writes(starts_slowly: bool) {
    let mut cluster = Members::start_light(&kelson(), &SHORT_LOG).await;
    let away = (cluster.leader(0).await + 1) % MEMBERS;
    let writer = cluster.client((away + 1) % MEMBERS);
    write_past(&mut cluster, away, "k/away").await;

    cluster.spawn_armed(away, "raftBeforeApplySnap=1*sleep(6000)");
    if starts_slowly {
        pause_until_a_purge(&cluster, away).await;
    }
    for part in 0.. {
        assert!(part < PARTS_MAX, "no snapshot is installed");
        write(&writer, "k/meanwhile").await;
        if cluster.log(away).contains(INSTALLED) {
            break;
        }
        tokio::time::sleep(PART_PAUSE).await;
    }
    cluster.assert_equal_hashes(writer.revision().await).await;
    let log = cluster.log(away);
    assert_eq!(log.matches(INSTALLED).count(), 1, "{log}");
}

/// Pauses a starting member from the moment at which it listens, so that the leader's handshakes wait for it.
async fn pause_until_a_purge(cluster: &Members, away: usize) {
    let address = cluster[away].peer_url.trim_start_matches("http://");
    eventually("the peer listener", || async { std::net::TcpStream::connect(address).ok() }).await;
    cluster[away].signal(libc::SIGSTOP);
    let leader = cluster.leader((away + 1) % MEMBERS).await;
    let (client, before) = (cluster.client(leader), purges(&cluster.log(leader), 0));
    write(&client, "k/paused").await;
    // A transfer that began before the pause holds back purges until it times out.
    eventually("a purge", || async {
        client.put_request(put("k/paused", "v")).await.ok()?;
        (purges(&cluster.log(leader), 0) > before).then_some(())
    })
    .await;
    cluster[away].signal(libc::SIGCONT);
}

/// Kills the member and writes until the leader's log does not reach back to where it stood.
pub async fn write_past(cluster: &mut Members, away: usize, prefix: &str) {
    let stood = cluster.status(away).await.expect("a member in good health answers").raft_index;
    cluster.kill(away);
    let leader = cluster.leader_after((away + 1) % MEMBERS, away).await;
    let client = cluster.client(leader);
    for part in 0.. {
        assert!(part < PARTS_MAX, "the log is never purged");
        write(&client, &format!("{prefix}/{part}")).await;
        if purges(&cluster.log(leader), stood) >= PURGES {
            return;
        }
        tokio::time::sleep(PART_PAUSE).await;
    }
}

/// How often a leader let go of entries past `index`, by its log.
pub fn purges(log: &str, index: u64) -> usize {
    let purged = log.split(PURGED).skip(1).map(|rest| {
        let digits = rest.find(|c: char| !c.is_ascii_digit()).unwrap_or(rest.len());
        rest[..digits].parse::<u64>().expect("the index is a number")
    });
    purged.filter(|purged| *purged > index).count()
}

async fn write(client: &kelson_launcher::Client, prefix: &str) {
    for n in 0..WRITES_AWAY {
        let request = put(&format!("{prefix}/{n:05}"), "v");
        client.put_request(request).await.expect("two of three are a majority");
    }
}

/// Starts the member again; returns the newest revision, at which all hash alike.
async fn come_back(cluster: &mut Members, away: usize) -> i64 {
    let installed = |cluster: &Members| cluster.log(away).matches(INSTALLED).count();
    let before = installed(cluster);
    cluster.spawn(away);
    cluster.wait_until_healthy().await;
    eventually("a snapshot to be installed", || async { (installed(cluster) > before).then_some(()) }).await;
    let revision = cluster.client(away).revision().await;
    cluster.assert_equal_hashes(revision).await;
    revision
}

/// Watches `k/` on one member from a revision on, up to `last` or a cancel.
async fn watch(cluster: &Members, member: usize, from: i64, last: i64) -> Seen {
    let mut watching = cluster.client(member).watch();
    let request = pb::WatchCreateRequest { start_revision: from, ..on_range("k/", "k0") };
    let reply = watching.create(request).await;
    assert!(reply.created, "{reply:?}");
    let mut revisions = Vec::new();
    while revisions.last() != Some(&last) {
        let reply = watching.next().await;
        if reply.canceled {
            assert!(revisions.is_empty(), "cancelled after {revisions:?}");
            return Seen::CompactedAt(reply.compact_revision);
        }
        let seen = events(&reply);
        revisions.extend(seen.iter().map(|event| event.kv.as_ref().expect("a pair").mod_revision));
    }
    Seen::Revisions(revisions)
}
