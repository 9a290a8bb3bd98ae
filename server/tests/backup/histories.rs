//! Adoptions of clusters with a past, in which etcd's database is not the truth about the members or the
//! keys.

use std::time::Duration;

use kelson_launcher::{Member, eventually};
use kelson_proto::etcdserverpb as pb;
use pb::cluster_client::ClusterClient;
use tokio::time::timeout;

use crate::backup::auth::etcdctl;
use crate::backup::data::{Client, state};
use crate::backup::member::{cluster, leader_first, start_all};
use crate::backup::shadow::{damage, lone_etcd};
use crate::backup::tools::{etcd, etcdutl, kelson};

/// Without a `.snap` file that follows the changes, and with one.
const SNAPSHOT_COUNTS: [&str; 2] = ["--snapshot-count=100000", "--snapshot-count=5"];

/// The id, role and peer URLs of each member.
async fn members_of(member: &Member) -> Vec<(u64, bool, Vec<String>)> {
    let mut client = ClusterClient::new(member.channel().await);
    let list = client.member_list(pb::MemberListRequest::default()).await.expect("members");
    let list = list.into_inner().members.into_iter();
    let mut list: Vec<_> = list.map(|member| (member.id, member.is_learner, member.peer_ur_ls)).collect();
    list.sort();
    list
}

/// Moves the running etcd `members` to Kelson, which must serve the same members and keys.
async fn adopt(members: &mut [Member]) {
    Client::of(&members[0]).await.fill(1).await;
    let expected = (members_of(&members[0]).await, state(&members[0]).await);
    members.iter_mut().for_each(Member::kill);
    start_all(members, &kelson(), &[]).await;
    for member in &*members {
        assert_eq!((members_of(member).await, state(member).await), expected);
    }
}

#[tokio::test]
#[ignore = "needs etcd"]
async fn a_cluster_of_any_version_that_was_once_restored_is_adopted() {
    for flag in SNAPSHOT_COUNTS {
        let scratch = tempfile::tempdir().unwrap();
        let source = lone_etcd(scratch.path(), "source", &[]).await;
        Client::of(&source).await.put("before", b"the restore", 0).await;
        etcdctl(&source, "snapshot save s.db").unwrap();
        let mut members = cluster::<2>(scratch.path(), "m");
        for member in &members {
            member.restore(&etcdutl(), "s.db").unwrap();
        }
        start_all(&mut members, &etcd("etcd"), &[flag]).await;
        adopt(&mut members).await;
    }
}

#[tokio::test]
#[ignore = "needs etcd"]
async fn a_cluster_of_any_version_that_grew_through_a_learner_and_changed_a_url_is_adopted() {
    for flag in SNAPSHOT_COUNTS {
        let scratch = tempfile::tempdir().unwrap();
        let first = lone_etcd(scratch.path(), "first", &[flag]).await;
        let [mut second, elsewhere] = cluster(scratch.path(), "second");
        second.initial_cluster = format!("{},{}={}", first.initial_cluster, second.name, second.peer_url);
        let mut client = ClusterClient::new(first.channel().await);
        let mut add = async |url: &String| {
            let request = pb::MemberAddRequest { peer_ur_ls: vec![url.clone()], is_learner: true };
            // etcd 3.4 drops a change that closely follows another.
            let added = eventually("the addition", async || {
                timeout(Duration::from_secs(5), client.member_add(request.clone())).await.ok()?.ok()
            })
            .await;
            added.into_inner().member.unwrap().id
        };
        etcdctl(&first, &format!("member remove {:x}", add(&elsewhere.peer_url).await)).unwrap();
        let id = add(&second.peer_url).await;
        second.start(&etcd("etcd"), &[flag, "--initial-cluster-state=existing"]);
        second.ready().await;
        let promote = format!("member promote {id:x}");
        eventually("the promotion", async || etcdctl(&first, &promote).ok()).await;
        etcdctl(&first, &format!("member update {id:x} --peer-urls {}", elsewhere.peer_url)).unwrap();
        second.kill();
        second.peer_url = elsewhere.peer_url.clone();
        second.start(&etcd("etcd"), &[flag]);
        second.ready().await;
        adopt(&mut [first, second]).await;
    }
}

#[tokio::test]
#[ignore = "needs etcd"]
async fn the_damage_of_one_member_of_any_version_is_replaced_and_a_tie_is_refused() {
    let scratch = tempfile::tempdir().unwrap();
    let (mut three, mut two) = (cluster::<3>(scratch.path(), "three"), cluster::<2>(scratch.path(), "two"));
    let mut expected = Vec::new();
    for members in [&mut three[..], &mut two[..]] {
        start_all(members, &etcd("etcd"), &[]).await;
        Client::of(&members[0]).await.put("victim", b"the-right-value", 0).await;
        let mut ids = Vec::new();
        for member in &*members {
            // A snapshot makes etcd commit.
            expected.push(state(member).await);
            crate::backup::data::save(member, "unused.db").await;
            ids.push(Client::of(member).await.ids_and_alarms().await.0);
        }
        members.iter_mut().for_each(Member::kill);
        // The lowest id wins among equal logs.
        let lowest = (0..ids.len()).min_by_key(|place| ids[*place]).unwrap();
        damage(&members[lowest], b"the-right-value");
        members.iter_mut().for_each(|member| member.start(&kelson(), &[]));
    }
    for member in &three {
        member.ready().await;
        assert_eq!(state(member).await, expected[0]);
    }
    for member in &two {
        member.logs("no version has a majority").await;
        assert!(!member.data_dir.join("member.etcd").exists());
    }
}

#[tokio::test]
#[ignore = "needs etcd"]
async fn a_restart_of_the_member_with_the_longest_log_costs_the_others_no_vote() {
    let scratch = tempfile::tempdir().unwrap();
    let mut members = cluster::<3>(scratch.path(), "m");
    start_all(&mut members, &etcd("etcd"), &[]).await;
    leader_first(&mut members).await;
    let client = Client::of(&members[0]).await;
    client.put("victim", b"the-right-value", 0).await;
    client.fill(40).await;
    let expected = state(&members[1]).await.keys;
    for member in &members {
        crate::backup::data::save(member, "unused.db").await;
    }
    members[1..].iter_mut().for_each(Member::kill);
    etcdctl(&members[0], "--command-timeout 300ms del unacknowledged").unwrap_err();
    members[0].kill();
    damage(&members[0], b"the-right-value");
    members.iter_mut().for_each(|member| member.start(&kelson(), &[]));
    members[1].logs("converting").await;
    members[2].logs("converting").await;
    members[0].kill();
    tokio::time::sleep(Duration::from_secs(3)).await;
    members[0].start(&kelson(), &[]);
    for member in &members {
        member.ready().await;
        assert_eq!(Client::of(member).await.keys_at(0).await, expected);
    }
}
