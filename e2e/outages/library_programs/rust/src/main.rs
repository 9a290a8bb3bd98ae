//! The program on Rust's etcd-client. `library_clients.py` describes what a program does.

#![deny(warnings)]

use std::convert::Infallible;
use std::time::Duration;

use etcd_client::{Client, ConnectOptions, PutOptions};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

type Result<T> = std::result::Result<T, Box<dyn std::error::Error + Send + Sync>>;

const INTERVAL: Duration = Duration::from_millis(500);
const DEADLINE: Duration = Duration::from_secs(5);
const LEASE_TTL_SECONDS: i64 = 10;
/// The pause between two renewals, and the deadline of each.
const RENEWAL: Duration = Duration::from_secs(2);
const KEEPALIVE: Duration = Duration::from_secs(10);
const KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(3);

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<()> {
    let mut tasks = JoinSet::new();
    for argument in std::env::args().skip(1) {
        let client = NamedClient::connect(&argument).await?;
        tasks.spawn(client.clone().keep_watching());
        tasks.spawn(client.clone().hold_lease());
        tasks.spawn(client.send_requests());
    }
    tasks.join_all().await;
    Ok(())
}

#[derive(Clone)]
struct NamedClient {
    name: String,
    client: Client,
}

impl NamedClient {
    async fn connect(argument: &str) -> Result<Self> {
        let fields: Vec<_> = argument.split(',').collect();
        let [name, keepalives, endpoints @ ..] = fields.as_slice() else {
            return Err(format!("not a client: {argument}").into());
        };
        let options = (*keepalives == "on")
            .then(|| ConnectOptions::new().with_keep_alive(KEEPALIVE, KEEPALIVE_TIMEOUT));
        Ok(Self { name: name.to_string(), client: Client::connect(endpoints, options).await? })
    }

    async fn send_requests(self) {
        let mut requests = JoinSet::new();
        for number in 0..=u64::MAX {
            let mut this = self.clone();
            requests.spawn(async move {
                match this.request(number).await {
                    Ok(()) => println!("{} served", this.name),
                    Err(error) => println!("{} failed {error:?}", this.name),
                }
            });
            sleep(INTERVAL).await;
        }
    }

    async fn request(&mut self, number: u64) -> Result<()> {
        let key = format!("puts/{}/{number}", self.name);
        if number.is_multiple_of(3) {
            timeout(DEADLINE, self.client.get(key, None)).await??;
        } else {
            timeout(DEADLINE, self.client.put(key, "", None)).await??;
        }
        Ok(())
    }

    async fn keep_watching(mut self) {
        loop {
            let outcome = self.watch().await;
            println!("{} watch-ended {outcome:?}", self.name);
            sleep(INTERVAL).await;
        }
    }

    async fn watch(&mut self) -> Result<()> {
        let mut stream = self.client.watch("tick", None).await?;
        while let Some(response) = stream.message().await? {
            if !response.events().is_empty() {
                println!("{} event", self.name);
            }
        }
        Ok(())
    }

    async fn hold_lease(mut self) {
        let lease = loop {
            match self.grant().await {
                Ok(lease) => break lease,
                Err(error) => println!("{} note {error:?}", self.name),
            }
            sleep(INTERVAL).await;
        };
        loop {
            let Err(error) = self.renew(lease).await;
            println!("{} note {error:?}", self.name);
            sleep(INTERVAL).await;
        }
    }

    async fn grant(&mut self) -> Result<i64> {
        let lease = self.client.lease_grant(LEASE_TTL_SECONDS, None).await?.id();
        let options = PutOptions::new().with_lease(lease);
        self.client.put(format!("leases/{}", self.name), "", Some(options)).await?;
        Ok(lease)
    }

    /// Renews the lease on one stream, until a renewal fails.
    async fn renew(&mut self, lease: i64) -> Result<Infallible> {
        let (mut keeper, mut responses) = timeout(RENEWAL, self.client.lease_keep_alive(lease)).await??;
        loop {
            println!("{} renewed", self.name);
            sleep(RENEWAL).await;
            keeper.keep_alive().await?;
            timeout(RENEWAL, responses.message()).await??.ok_or("the stream has ended")?;
        }
    }
}
