//! The recorded clients of a drill. They write unique values and never delete, so the keys at a revision show
//! which revision a restore went back to.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use kelson_jepsen::history::Blob;
use kelson_jepsen::process::client::Client;
use kelson_jepsen::process::load::{self, Shared};
use kelson_jepsen::process::recorder::Recorder;
use rand::RngExt;
use tokio::task::JoinSet;

/// Client ids of the first generation start here. No counter in a value gets as long as their common prefix.
const FIRST_ID: u32 = 7_000_000;

/// Number of client ids per generation.
const GENERATION_IDS: u32 = 100;

/// The clients that run between two losses of writes. Their values show their generation.
pub struct Clients {
    recorder: Arc<Recorder>,
    endpoints: Vec<SocketAddr>,
    seed: u64,
    generation: u32,
    made: u32,
    shared: Arc<Shared>,
    running: JoinSet<()>,
}

impl Clients {
    pub fn new(recorder: Arc<Recorder>, endpoints: Vec<SocketAddr>, seed: u64) -> Self {
        Self {
            recorder,
            endpoints,
            seed,
            generation: 0,
            made: 0,
            shared: Arc::default(),
            running: JoinSet::new(),
        }
    }

    /// Returns a new client of one member, or of all.
    pub fn client(&mut self, member: Option<usize>) -> Client {
        assert!(self.made < GENERATION_IDS);
        let id = FIRST_ID + self.generation * GENERATION_IDS + self.made;
        self.made += 1;
        Client::new(id, self.seed, self.recorder.clone(), self.endpoints.clone(), member)
    }

    /// Starts a client on each member, and one that appends to lists through all of them.
    pub fn start(&mut self) {
        self.shared = Arc::default();
        for member in 0..self.endpoints.len() {
            let client = self.client(Some(member));
            self.running.spawn(registers(client, self.shared.clone()));
        }
        let client = self.client(None);
        self.running.spawn(load::run("append", client, self.shared.clone()));
    }

    /// Stops the clients. A call in flight keeps an unknown outcome unless `waits` is set.
    pub async fn stop(&mut self, waits: bool) {
        self.shared.stop.store(true, Ordering::Relaxed);
        if !waits {
            self.running.abort_all();
        }
        while self.running.join_next().await.is_some() {}
    }

    /// Makes later clients distinguishable from the earlier ones.
    pub fn next_generation(&mut self) {
        (self.generation, self.made) = (self.generation + 1, 0);
    }

    /// Whether a client of the present generation wrote `value`.
    pub fn wrote(&self, value: &Blob) -> bool {
        let prefix = FIRST_ID / GENERATION_IDS + self.generation;
        value.text().contains(&prefix.to_string())
    }
}

async fn registers(mut client: Client, shared: Arc<Shared>) {
    while shared.goes_on() {
        let key = format!("r/{}", client.rng.random_range(0..4));
        if client.rng.random_bool(0.5) {
            let value = client.value();
            client.put(&key, value).await;
        } else {
            client.get(&key).await;
        }
        tokio::time::sleep(Duration::from_millis(15)).await;
    }
}
