//! Which initial members a new cluster needs, with and without `--strict-bootstrap`.

use std::time::Duration;

use crate::cluster::members::Members;
use crate::cluster::settings::{MEMBERS, kelson};

const READY: &str = "ready to serve client requests";
const STRICT: &str = "--strict-bootstrap";
const WAITS: &str = "a new cluster needs every member of --initial-cluster";

#[tokio::test]
async fn by_default_a_majority_bootstraps_a_cluster() {
    let mut cluster = Members::prepared(&kelson(), &[]);
    cluster.spawn(0);
    cluster.spawn(1);
    cluster.wait_until_healthy().await;
    cluster.client(0).put("k", "v").await;
}

#[tokio::test]
async fn a_strict_bootstrap_waits_for_the_last_member_and_a_restart_does_not() {
    let mut cluster = Members::prepared(&kelson(), &[STRICT]);
    for member in [0, 1] {
        cluster.spawn(member);
        cluster[member].logs(WAITS).await;
    }
    cluster[1].logs("it has no data either").await;
    cluster.spawn(2);
    cluster.wait_until_healthy().await;
    cluster.client(2).put("k", "v").await;

    (0..MEMBERS).for_each(|member| cluster.kill(member));
    cluster.spawn(0);
    cluster.spawn(1);
    cluster.wait_until_healthy().await;
    assert_eq!(cluster.client(0).get("k").await.expect("the key").value, "v");
}

#[tokio::test]
async fn a_strict_cluster_starts_with_one_member_and_grows() {
    let mut cluster = Members::start_single(&[STRICT]).await;
    cluster.add(0, 1).await;
    cluster.start_voter(1).await;
    cluster.client(1).put("k", "v").await;
}

#[tokio::test]
async fn an_emptied_majority_bootstraps_nothing_and_returns_on_its_volumes() {
    let mut cluster = Members::start_light(&kelson(), &[STRICT]).await;
    cluster.client(0).put("k", "v").await;
    (0..MEMBERS).for_each(|member| cluster.kill(member));
    let volumes = [0, 1].map(|member| cluster.data(member).to_owned());
    for member in [0, 1] {
        cluster[member].data_dir.set_extension("unmounted");
        cluster[member].start(&kelson(), &[]);
        cluster[member].logs(WAITS).await;
    }
    cluster[1].logs("it has no data either").await;

    cluster.spawn(2);
    for (member, volume) in volumes.into_iter().enumerate() {
        assert_eq!(cluster.exit_code(member).await, Some(1));
        let log = cluster.log(member);
        assert!(log.contains("has already been bootstrapped") && !log.contains("starting local member"));
        cluster[member].data_dir = volume;
    }
    cluster.spawn_all();
    cluster.wait_until_healthy().await;
    assert_eq!(cluster.client(0).get("k").await.expect("the key").value, "v");
}

#[tokio::test]
async fn the_first_member_of_a_grown_cluster_serves_nothing_after_the_loss_of_its_disk() {
    let mut cluster = Members::start_single(&["--strict-reconfig-check=false"]).await;
    for member in [1, 2] {
        cluster.add(0, member).await;
        cluster.start_voter(member).await;
    }
    let any_address = cluster[0].peer_url.replace("127.0.0.1", "0.0.0.0");
    cluster.set_flag(0, "listen-peer-urls", &any_address);
    cluster.kill(0);
    cluster[0].wipe();
    let starts = cluster.log(0).matches(READY).count();
    // By then the peers dial at their longest interval.
    tokio::time::sleep(Duration::from_secs(1)).await;
    // The second start has the files of the first.
    for _ in 0..2 {
        cluster.spawn(0);
        assert_eq!(cluster.exit_code(0).await, Some(1));
    }
    assert_eq!(cluster.log(0).matches(READY).count(), starts);
}
