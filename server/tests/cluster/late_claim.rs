//! A repeated Campaign whose write reaches the leader only after the call was canceled.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use kelson_launcher::client::bytes;
use kelson_launcher::{Client, eventually};
use kelson_proto::v3electionpb::CampaignRequest;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Notify;
use tokio::task::JoinSet;

use crate::cluster::changes::LENIENT;
use crate::cluster::members::Members;
use crate::cluster::replicas::start_replica;

const CANCELED: &str = "the canceled call's value";

/// The transaction that finds the key has the value, and so has the claim that follows it.
const CLAIM: usize = 2;

/// A TCP proxy in front of the leader's peer port, which holds back the claim.
#[derive(Default)]
struct Gate {
    /// The number of writes with [`CANCELED`] so far.
    writes: AtomicUsize,
    opened: Notify,
}

impl Gate {
    async fn serve(self: Arc<Self>, listener: TcpListener, leader: String) {
        let mut connections = JoinSet::new();
        while let Ok((peer, _)) = listener.accept().await {
            connections.spawn(self.clone().forward(peer, leader.clone()));
        }
    }

    async fn forward(self: Arc<Self>, mut peer: TcpStream, leader: String) -> std::io::Result<()> {
        let mut leader = TcpStream::connect(leader).await?;
        let ((mut from_peer, mut to_peer), (mut from_leader, mut to_leader)) = (peer.split(), leader.split());
        let requests = async {
            let mut buffer = vec![0; 64 * 1024];
            while let length @ 1.. = from_peer.read(&mut buffer).await? {
                let is_write = String::from_utf8_lossy(&buffer[..length]).contains(CANCELED);
                if is_write && self.writes.fetch_add(1, Ordering::SeqCst) + 1 == CLAIM {
                    self.opened.notified().await;
                }
                to_leader.write_all(&buffer[..length]).await?;
            }
            Ok(())
        };
        tokio::select! {
            result = requests => result,
            result = tokio::io::copy(&mut from_leader, &mut to_peer) => result.map(drop),
        }
    }
}

async fn campaign(client: &Client, lease: i64, value: &str) {
    let request = CampaignRequest { name: bytes("name"), lease, value: bytes(value) };
    client.election().campaign(request).await.expect("nobody else runs");
}

#[tokio::test]
async fn a_late_claim_leaves_a_later_calls_value() {
    let mut cluster = Members::start_single(&[LENIENT]).await;
    let leader = cluster.client(0);
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    let gate = Arc::new(Gate::default());
    let mut proxy = JoinSet::new();
    proxy.spawn(gate.clone().serve(listener, cluster[0].peer_url.replace("http://", "")));
    leader.update_member(leader.member_id().await, &[&url]).await.unwrap();
    let index = cluster.reserve(&["--compression=false"]);
    start_replica(&mut cluster, index).await;
    let replica = cluster.client(index);

    let lease = leader.grant(600).await;
    campaign(&leader, lease, "first").await;
    tokio::select! {
        () = campaign(&replica, lease, CANCELED) => {}
        _ = eventually("the claim", async || gate.writes.load(Ordering::SeqCst) >= CLAIM) => {}
    }
    assert!(gate.writes.load(Ordering::SeqCst) >= CLAIM);
    campaign(&leader, lease, "last").await;
    gate.opened.notify_one();
    replica.put("after", "the claim").await;
    assert_eq!(leader.get(&format!("name/{lease:x}")).await.unwrap().value, "last");
}
