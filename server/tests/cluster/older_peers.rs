//! Two real members beside a stand-in for a third, which greets and reports as an older release does.

#![allow(clippy::unwrap_used, reason = "this is a test")]

use std::sync::Mutex;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use kelson_launcher::{Member, eventually, http};
use kelson_proto::peer;
use kelson_shared::base::version::{KELSON_VERSION, PREVIOUS_RELEASE};
use kelson_shared::status::page::REPORT_PATH;
use prost::Message;
use serde_json::Value;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

use crate::cluster::members::Members;
use crate::cluster::settings::kelson;

/// Kinds of frames, and a purpose. Source: `raft/src/network/frame/mod.rs`.
const HELLO: u8 = 1;
const INCARNATION_REPORT: u8 = 23;
const ALIVE: u8 = 30;
const FOR_HEARTBEATS: u32 = 2;

async fn send(stream: &mut TcpStream, kind: u8, message: &impl Message) -> Option<()> {
    let content = [vec![kind], message.encode_to_vec()].concat();
    let header = [u32::try_from(content.len()).unwrap(), crc32fast::hash(&content)].map(u32::to_le_bytes);
    stream.write_all(&[header.concat(), content].concat()).await.ok()
}

/// Returns the kind and the body of the next frame, or `None` at the end, and for an HTTP request.
async fn receive(stream: &mut TcpStream) -> Option<(u8, Vec<u8>)> {
    let length = stream.read_u32_le().await.ok().filter(|length| *length < 1 << 20)?;
    let mut frame = vec![0; 4 + length as usize];
    stream.read_exact(&mut frame).await.ok()?;
    Some((frame[4], frame.split_off(5)))
}

/// One process of the third member.
struct StandIn {
    /// Empty for a release whose hello names none.
    release: &'static str,
    nonce: u64,
    /// Its responses to hellos.
    answers: Mutex<Vec<peer::Hello>>,
}

impl StandIn {
    fn report(&self) -> peer::IncarnationReport {
        peer::IncarnationReport {
            own: vec![peer::Incarnation { number: 1, nonce: self.nonce, start: None }],
            ..peer::IncarnationReport::default()
        }
    }

    async fn listen(&self, listener: &TcpListener) {
        let mut connections = FuturesUnordered::new();
        loop {
            tokio::select! {
                accepted = listener.accept() => connections.push(self.serve(accepted.unwrap().0)),
                Some(_) = connections.next() => {}
            }
        }
    }

    async fn serve(&self, mut stream: TcpStream) -> Option<()> {
        let hello = peer::Hello::decode(&*receive(&mut stream).await?.1).unwrap();
        assert_eq!(hello.release, KELSON_VERSION);
        let answer = peer::Hello {
            cluster_id: Some(hello.cluster_id).filter(|id| *id != 0)?,
            from: hello.to,
            to: hello.from,
            version: hello.version,
            purpose: FOR_HEARTBEATS,
            feature_level_max: 4,
            release: self.release.to_owned(),
            incarnations: Some(self.report()),
            ..peer::Hello::default()
        };
        self.answers.lock().unwrap().push(answer.clone());
        send(&mut stream, HELLO, &answer).await?;
        let report = peer::IncarnationReport { release: self.release.to_owned(), ..self.report() };
        loop {
            match receive(&mut stream).await?.0 {
                INCARNATION_REPORT => send(&mut stream, INCARNATION_REPORT, &report).await?,
                _ => send(&mut stream, ALIVE, &()).await?,
            }
        }
    }

    /// Dials `member`, which has dialed this process, and returns its hello.
    async fn dial(&self, member: &Member) -> peer::Hello {
        let id = member.client().member_id().await;
        let hello = self.answers.lock().unwrap().iter().find(|answer| answer.to == id).cloned();
        let mut stream = TcpStream::connect(member.peer_url.trim_start_matches("http://")).await.unwrap();
        send(&mut stream, HELLO, &hello.unwrap()).await.unwrap();
        peer::Hello::decode(&*receive(&mut stream).await.unwrap().1).unwrap()
    }
}

/// Waits until `field` of the entry for `peer` in the status report of `member` contains `text`, and returns
/// the field.
async fn reported(member: &Member, peer: &Member, field: &str, text: &str) -> String {
    let found = Mutex::new(String::new());
    eventually(text, async || {
        let (_, _, body) = http::request(member.client_url.as_str(), "GET", REPORT_PATH, "").await;
        let report: Value = serde_json::from_str(&body).unwrap();
        let mut entries = report["members"].as_array().unwrap().iter();
        let entry = entries.find(|entry| entry["peer_urls"][0] == *peer.peer_url).unwrap();
        let value = entry[field].as_str().unwrap_or_default();
        value.clone_into(&mut found.lock().unwrap());
        value.contains(text)
    })
    .await;
    found.into_inner().unwrap()
}

#[tokio::test]
async fn a_peer_is_refused_in_both_directions_until_it_runs_the_previous_release() {
    let mut cluster = Members::prepared(&kelson(), &[]);
    cluster.spawn(0);
    cluster.spawn(1);
    cluster[0].ready().await;
    let (member, third) = (&cluster[0], &cluster[2]);
    let listener = TcpListener::bind(third.peer_url.trim_start_matches("http://")).await.unwrap();
    for (nonce, release) in (1..).zip(["", "0.10.3", PREVIOUS_RELEASE]) {
        let stand_in = StandIn { release, nonce, answers: Mutex::default() };
        let checks = async {
            if release == PREVIOUS_RELEASE {
                reported(member, third, "version", release).await;
                return assert_eq!(stand_in.dial(member).await.refusal, "");
            }
            let release = if release.is_empty() { "0.10.0 or earlier" } else { release };
            let both = format!(
                "{} runs Kelson {release} and member {} runs {KELSON_VERSION}",
                third.name, member.name
            );
            let refusal = reported(member, third, "dial_error", &both).await;
            assert!(
                refusal.contains(PREVIOUS_RELEASE) && refusal.ends_with("docs/changes.md#upgrade"),
                "{refusal}"
            );
            let answer = stand_in.dial(member).await;
            assert_eq!((answer.refusal, answer.removed, answer.incarnations), (refusal, false, None));
            cluster.client(0).put("k", release).await;
        };
        tokio::select! {
            () = stand_in.listen(&listener) => {}
            () = checks => {}
        }
    }
    let log = member.log();
    assert_eq!(log.matches("refused a peer").count(), 1, "{log}");
    assert!(!log.contains("ID mismatch"), "{log}");
}
