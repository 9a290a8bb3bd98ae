//! `docs/sites.md` on real members: its commands, what clients discover, and the procedures that involve a
//! witness.

use std::path::Path;
use std::time::Duration;

use kelson_launcher::client::put_leased;
use kelson_launcher::{Client, Page, Process, command_in, eventually, outcome};
use kelson_proto::etcdserverpb as pb;

use crate::cluster::members::Members;
use crate::cluster::settings::{MEMBERS, kelson};

const PAGE: &str = include_str!("../../../docs/sites.md");
const WITNESS: usize = 2;

/// The page's three machines, as addresses of loopback that no other test uses.
struct Sites {
    scratch: tempfile::TempDir,
    addresses: [String; 3],
}

impl Sites {
    fn new() -> Self {
        let [.., high, low] = std::process::id().to_be_bytes();
        let addresses = [11, 12, 13].map(|host| format!("127.{high}.{low}.{host}"));
        Self { scratch: tempfile::tempdir().expect("scratch space"), addresses }
    }

    /// Returns a shell that runs the block whose first line is `# place`.
    fn block(&self, place: &str) -> std::process::Command {
        let (page, start) = (Page::new(PAGE, "sh"), format!("# {place}\nkelson "));
        let mut blocks = (1..=4).map(|number| page.block(&format!("Start the members {number}")));
        let arguments = blocks.find_map(|block| block.strip_prefix(&start)).expect(place);
        let mut shell = command_in(Path::new("sh"), self.scratch.path());
        shell.args(["-euc", &format!(r#"exec "$0" {arguments}"#)]).arg(kelson());
        shell.envs(["A", "B", "W"].into_iter().zip(&self.addresses));
        shell
    }

    fn start(&self, place: &str) -> Process {
        Process::spawn(&mut self.block(place), &self.scratch.path().join(place))
    }

    fn client(&self, site: usize) -> Client {
        Client::of(&format!("{}:2379", self.addresses[site]))
    }
}

async fn wait_until_leader(client: &Client) {
    let leads =
        |status: pb::StatusResponse| status.header.is_some_and(|header| header.member_id == status.leader);
    eventually("the leadership", async || client.status().await.is_ok_and(leads)).await;
}

#[tokio::test]
async fn the_page_leads_to_two_sites_and_a_witness() {
    let sites = Sites::new();
    let [mut a, _b, _w] = ["At site A", "At site B", "At the third site"].map(|place| sites.start(place));
    let client = sites.client(1);
    wait_until_leader(&sites.client(0)).await;
    let roles = PAGE.lines().find(|line| line.starts_with("Roles:")).unwrap();
    let report = eventually(roles, async || {
        outcome(&mut sites.block("Anywhere")).ok().filter(|report| report.contains(roles))
    })
    .await;
    assert!(!report.contains("checked only through its peers"), "{report}");
    let mut members = client.member_list().await.members;
    members.sort_by(|one, other| one.name.cmp(&other.name));
    assert_eq!(members.iter().map(|member| member.client_ur_ls.len()).collect::<Vec<_>>(), [1, 1, 0]);
    let status = outcome(command_in(&kelson(), sites.scratch.path()).args([
        "status",
        "--endpoints",
        &members[1].client_ur_ls[0],
    ]))
    .unwrap();
    assert!(status.contains("leader, priority 2") && status.contains("follower, witness"), "{status}");

    // Through two changes of the leader, no write fails and a renewed lease does not expire.
    let lease = client.grant(3).await;
    let working = async {
        loop {
            let renewal = futures::stream::iter([pb::LeaseKeepAliveRequest { id: lease }]);
            let mut renewed = client.lease().lease_keep_alive(renewal).await.unwrap().into_inner();
            assert_eq!(renewed.message().await.unwrap().unwrap().ttl, 3);
            client.put_request(put_leased("k", "v", lease)).await.unwrap();
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    };
    let restart = async {
        a.signal(libc::SIGTERM);
        eventually("the end of a", async || a.has_ended()).await;
        wait_until_leader(&client).await;
        let _a = sites.start("At site A");
        // The wait for the preferred member must not hold up the expiry of a lease.
        let unrenewed = client.grant(2).await;
        eventually("the expiry", async || client.time_to_live(unrenewed).await.unwrap().ttl == -1).await;
        let status = client.status().await.unwrap();
        assert_eq!(
            status.header.unwrap().member_id,
            status.leader,
            "the lease has expired only after the transfer"
        );
        wait_until_leader(&sites.client(0)).await;
    };
    tokio::select! {
        () = working => {}
        () = restart => {}
    }
}

/// Starts three members with `flags`, of which the last is a witness.
async fn with_witness(flags: &[&str]) -> Members {
    let mut cluster = Members::prepared(&kelson(), flags);
    cluster[WITNESS].is_witness = true;
    cluster.spawn_all();
    cluster.wait_until_healthy().await;
    cluster
}

#[tokio::test]
async fn a_witness_that_has_lost_its_disk_replaces_itself_by_a_witness() {
    let mut cluster = with_witness(&["--self-heal"]).await;
    let revision = cluster.client(0).put("k", "v").await;
    cluster.kill(WITNESS);
    cluster[WITNESS].wipe();
    cluster.spawn(WITNESS);
    let id = cluster.wait_until_voter(WITNESS).await;
    cluster.assert_equal_hashes(revision).await;
    let members = cluster.client(0).member_list().await.members;
    assert_eq!(members.len(), MEMBERS);
    assert!(members.iter().all(|member| member.client_ur_ls.is_empty() == (member.id == id)), "{members:?}");
}

#[tokio::test]
async fn a_new_cluster_is_forced_from_a_witness_once_it_advertises_a_url() {
    let mut cluster = with_witness(&[]).await;
    cluster.client(WITNESS).put("k", "v").await;
    (0..MEMBERS).for_each(|member| cluster.kill(member));
    cluster.set_flag(WITNESS, "force-new-cluster", "true");
    let refusal = cluster[WITNESS].refusal(&kelson()).await;
    assert!(refusal.contains("--witness cannot be used with --force-new-cluster"), "{refusal}");
    cluster[WITNESS].is_witness = false;
    cluster.spawn(WITNESS);
    cluster.wait_until_healthy().await;
    assert_eq!(cluster.client(WITNESS).get("k").await.unwrap().value, "v");
}
