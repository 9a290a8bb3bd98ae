//! The manual's downgrade to the previous release. `cargo xtask upgrade` starts that release afterwards.

use std::path::Path;
use std::sync::Arc;

use kelson_launcher::membership::unused_url;
use kelson_launcher::{Page, command, eventually, http, outcome};
use kelson_proto::etcdserverpb::downgrade_request::DowngradeAction::Validate;
use kelson_storage::disk::read_only::ReadOnlyDisk;
use kelson_storage::feature_level::FeatureLevel;
use kelson_storage::tables::Tables;

use crate::cluster::changes::LENIENT;
use crate::cluster::members::Members;
use crate::cluster::settings::{MEMBERS, kelson};

async fn all_report(cluster: &Members, version: &str) {
    let expected = format!(r#""etcdcluster":"{version}","storage":"{version}""#);
    for member in 0..MEMBERS {
        eventually(&expected, async || {
            let (_, found) = http::get(cluster.endpoint(member), "/version").await;
            found.contains(&expected)
        })
        .await;
    }
}

#[tokio::test]
async fn a_downgrade_keeps_the_level_and_all_features_and_outlasts_a_restart() {
    let page = Page::new(Page::section(include_str!("../../../docs/changes.md"), "Downgrade"), "sh");
    let mut cluster = Members::start_light(&kelson(), &[LENIENT]).await;
    let client = cluster.client(0);
    let endpoint = cluster.endpoint(0).to_owned();
    let follow = |block| {
        let mut shell = command(Path::new("/bin/sh"));
        shell
            .args(["-euc", page.block(block)])
            .env("PATH", kelson().parent().unwrap())
            .env("ETCDCTL_ENDPOINTS", &endpoint);
        outcome(&mut shell).unwrap();
    };
    eventually("the cluster version", async || client.downgrade(Validate, "3.6").await.ok()).await;
    follow("Downgrade 1");
    all_report(&cluster, "3.6.0").await;
    let revision = client.put("during", "the downgrade").await;

    for member in 0..MEMBERS {
        assert!(cluster[member].stop().await.success());
        let database = cluster.data(member).join("member/snap/db");
        let tables = Tables::open(Arc::new(ReadOnlyDisk::default()), &database, 0).unwrap();
        let meta = tables.meta().unwrap();
        // The previous release would take the reported version for an order to fall to level 1.
        assert_eq!(meta.cluster_version.as_deref(), Some("3.7.4"));
        assert_eq!(meta.feature_level(), FeatureLevel::BASELINE);
    }
    (0..MEMBERS).for_each(|member| cluster.spawn(member));
    cluster.wait_until_healthy().await;
    cluster.assert_equal_hashes(revision).await;
    all_report(&cluster, "3.6.0").await;
    let added = cluster.client(0).add_learner(&[&unused_url()]).await;
    added.expect("members can be changed during a downgrade");

    follow("Downgrade 2");
    all_report(&cluster, "3.7.0").await;
    page.assert_all_used();
}
