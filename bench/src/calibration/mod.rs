//! What this machine can do at all, without which no ratio means anything: how long its disk takes to sync, alone, for
//! three writers, and beside three checkpoints; how long its host stops it; what reading a page costs that is in memory
//! already; how long one request takes to a server that does nothing, and how many a second the generators get out of it; and
//! how long reads take from three such servers that ask each other.

mod host_stalls;
mod large_values;

use std::convert::Infallible;
use std::fmt;
use std::fs::File;
use std::io::Write;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::Context;
use bytes::Bytes;
use http::{HeaderMap, HeaderValue, Request, Response};
use http_body_util::combinators::BoxBody;
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo};
use hyper_util::server::conn::auto::Builder;
use kelson_ports::free_ports;
use kelson_proto::etcdserverpb::TxnRequest;
use kelson_proto::etcdserverpb::kv_client::KvClient;
use serde::Serialize;
use tokio::net::TcpListener;
use tokio::process::{Child, Command};
use tokio::time::Instant;
use tonic::transport::{Channel, Endpoint};

use self::host_stalls::Stops;
use crate::client::connection;
use crate::stats::latency::Summary;
use crate::workload::etcd_tool;
use crate::workload::kv::{self, Length, Load, Work};

/// Bytes of each write that is synced: what a small batch of entries takes.
const WRITE_BYTES: usize = 4096;
/// Time for each measurement.
const TIME: Duration = Duration::from_secs(2);
/// How long the server that does nothing may take to listen.
const START_TIMEOUT: Duration = Duration::from_secs(10);
/// Writers that sync at once, as members of a cluster on one machine do.
const WRITERS: usize = 3;

/// Blocks of a file that stands for a database: 256 MiB, far more than a processor caches.
const BLOCKS: u64 = 64 * 1024;
/// Blocks that a checkpoint writes, one a second: 3 MiB. About as much was written for each of our members in a whole comparison,
/// index files included, with half of etcd's rate of puts, and with 500 a second beside a compaction: what the disk counted, less
/// 8 KiB for each sync of a log.
const CHECKPOINT_BLOCKS: u64 = 768;
const CHECKPOINT_EVERY: Duration = Duration::from_secs(1);
/// Pause between two syncs beside checkpoints: a member that is not busy.
const SYNC_PAUSE: Duration = Duration::from_millis(2);
/// Time for the syncs beside checkpoints.
const BUSY_TIME: Duration = Duration::from_secs(6);
/// How often [`disk_tail`] syncs: stalls that matter are longer than what is between.
const TAIL_EVERY: Duration = Duration::from_millis(5);
/// Blocks of the file that it syncs.
const TAIL_BLOCKS: u64 = 64;
/// Bytes of the values that are called large.
const LARGE_VALUE_BYTES: u64 = 16 * 1024;
/// Scatters blocks: odd, so that all of them have their turn.
const STRIDE: u64 = 40_503;

/// See the module. Times in microseconds.
#[derive(Clone, Debug, Default, Serialize)]
pub struct Calibration {
    /// Half of the syncs of one writer took no longer.
    pub sync_p50: u64,
    /// Of a hundred, 99.
    pub sync_p99: u64,
    /// With three writers, each to its own file.
    pub shared_sync_p50: u64,
    /// Of a hundred, 99.
    pub shared_sync_p99: u64,
    /// While 3 MiB of scattered blocks are written and synced each second in each of three other files: half of them.
    pub busy_sync_p50: u64,
    /// Of a hundred, 99.
    pub busy_sync_p99: u64,
    /// Of a thousand, 999.
    pub busy_sync_p999: u64,
    /// How long the machine stands still, whatever runs on it.
    pub stops: Stops,
    /// Values of 16 KiB that three members can write in a second, each into a log and a database.
    pub large_values: f64,
    /// A scattered block of a file that the system has in memory, until it is in a buffer.
    pub page_read: f64,
    /// Half of the requests of one client to a server that does nothing took no longer.
    pub lone_p50: u64,
    /// The same from a server that asks another one first.
    pub lone_asked_p50: u64,
    /// Puts a second that a server answers which does nothing, 1000 clients on 10 connections.
    pub ceiling: f64,
    /// Requests a second that etcd's tool gets out of it, by the rows that take the tool.
    pub tool_ceilings: Vec<(&'static str, f64)>,
    /// Of a hundred reads from three such servers, each of which asks another one first, 99 took no longer, by the rows in which
    /// something else goes on beside them.
    pub beside_p99s: Vec<(&'static str, u64)>,
}

/// A row in which something goes on beside the load that is measured.
#[derive(Clone, Debug)]
pub struct BesideRow<'a> {
    pub name: &'static str,
    pub load: &'a Load,
    pub beside: &'a Load,
    pub connections: usize,
    pub beside_connections: usize,
}

/// A row that takes etcd's tool.
#[derive(Clone, Debug)]
pub struct ToolRow<'a> {
    pub name: &'static str,
    pub tool: &'a Path,
    pub words: &'a [String],
    pub clients: usize,
    pub connections: usize,
}

impl fmt::Display for Calibration {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            sync_p50,
            sync_p99,
            shared_sync_p50,
            shared_sync_p99,
            busy_sync_p50,
            busy_sync_p99,
            busy_sync_p999,
            stops,
            large_values,
            page_read,
            lone_p50,
            lone_asked_p50,
            ceiling,
            tool_ceilings,
            beside_p99s,
        } = self;
        write!(
            f,
            "fdatasync of {WRITE_BYTES} B: p50 {sync_p50} us, p99 {sync_p99} us; with {WRITERS} writers p50 \
             {shared_sync_p50} us, p99 {shared_sync_p99} us; beside {WRITERS} files that get 3 MiB of scattered blocks a \
             second p50 {busy_sync_p50} us, p99 {busy_sync_p99} us, p99.9 {busy_sync_p999} us; {stops}; {large_values:.0} \
             values of {LARGE_VALUE_BYTES} B a second from {WRITERS} members, to a log and a database each; a scattered block from the \
             system's memory {page_read:.1} us; a server that does nothing: one client p50 {lone_p50} us, \
             {lone_asked_p50} us if it asks another one; ceiling of this generator {ceiling:.0} puts/s"
        )?;
        for (row, ceiling) in tool_ceilings {
            write!(f, ", of {row} {ceiling:.0}/s")?;
        }
        for (row, p99) in beside_p99s {
            write!(f, "; {row}, of three that ask each other, p99 {p99} us")?;
        }
        Ok(())
    }
}

impl Calibration {
    /// Measures, with files in `directory`.
    pub async fn measure(
        directory: &Path,
        tool_rows: &[ToolRow<'_>],
        beside_rows: &[BesideRow<'_>],
    ) -> anyhow::Result<Self> {
        let alone = syncs(directory, 1, TIME, Duration::ZERO).await?;
        let shared = syncs(directory, WRITERS, TIME, Duration::ZERO).await?;
        let beside = beside_checkpoints(directory).await?;
        let stops = host_stalls::stops(directory.join("calibration-stops")).await?;
        let large_values = large_values::values_per_second(directory, LARGE_VALUE_BYTES).await?;
        let nothing = Nothing::start().await?;
        let (lone, ceiling) = nothing.loaded().await?;
        let mut tool_ceilings = Vec::new();
        for row in tool_rows {
            tool_ceilings.push((row.name, nothing.loaded_by_tool(row).await?));
        }
        let micros = |summary: &Summary, share| summary.quantile(share).as_micros() as u64;
        drop(nothing);
        let three = Nothing::three().await?;
        let asked = kv::run(
            &three.channels[..1],
            &lone_load(Work::Get { serializable: false }),
        )
        .await?;
        let mut beside_p99s = Vec::new();
        for row in beside_rows {
            let summary = three.loaded_beside(row).await?;
            beside_p99s.push((row.name, micros(&summary, 0.99)));
        }
        Ok(Self {
            sync_p50: micros(&alone, 0.5),
            sync_p99: micros(&alone, 0.99),
            shared_sync_p50: micros(&shared, 0.5),
            shared_sync_p99: micros(&shared, 0.99),
            busy_sync_p50: micros(&beside.syncs, 0.5),
            busy_sync_p99: micros(&beside.syncs, 0.99),
            busy_sync_p999: micros(&beside.syncs, 0.999),
            stops,
            large_values,
            page_read: beside.page_read,
            lone_p50: micros(&lone, 0.5),
            lone_asked_p50: micros(&asked, 0.5),
            ceiling: ceiling.rate(),
            tool_ceilings,
            beside_p99s,
        })
    }
}

/// Writes and syncs 4 KiB again and again for `time`, with a pause after each, by so many writers with a file of their own.
pub async fn syncs(
    directory: &Path,
    writers: usize,
    time: Duration,
    pause: Duration,
) -> anyhow::Result<Summary> {
    let mut tasks = tokio::task::JoinSet::new();
    for number in 0..writers {
        let path = directory.join(format!("calibration-{number}"));
        tasks.spawn_blocking(move || {
            let summary = sync_for(&path, time, pause).with_context(|| path.display().to_string());
            // Whatever went wrong is told; the file is in nobody's way.
            let _ = std::fs::remove_file(&path);
            summary
        });
    }
    let mut sum = Summary::default();
    while let Some(done) = tasks.join_next().await {
        sum.add(&done??);
    }
    Ok(sum)
}

fn sync_for(path: &Path, time: Duration, pause: Duration) -> anyhow::Result<Summary> {
    let mut file = File::create(path)?;
    let block = [7; WRITE_BYTES];
    let mut summary = Summary::default();
    let started = Instant::now();
    while started.elapsed() < time {
        let begun = Instant::now();
        file.write_all(&block)?;
        file.sync_data()?;
        summary.took(begun.elapsed());
        rest(pause);
    }
    Ok(summary)
}

/// The slowest that a disk was. Times in microseconds.
#[derive(Clone, Copy, Debug, Serialize)]
pub struct DiskTail {
    /// Of a thousand syncs, 999 took no longer.
    pub p999_us: u64,
    /// None took longer.
    pub slowest_us: u64,
}

/// Overwrites and syncs a block of a file that nobody else uses, 200 times a second, for `time`. What this takes from when it was
/// due, a write takes too that came then, whatever the server.
pub async fn disk_tail(directory: &Path, time: Duration) -> anyhow::Result<DiskTail> {
    let scratch = tempfile::tempdir_in(directory)?;
    tokio::task::spawn_blocking(move || {
        let file = File::create(scratch.path().join("tail"))?;
        // Small: it is written while others are measured.
        file.write_all_at(&vec![7; TAIL_BLOCKS as usize * WRITE_BYTES], 0)?;
        file.sync_data()?;
        let mut summary = Summary::default();
        let started = Instant::now();
        for number in 0.. {
            let due = TAIL_EVERY * number;
            if due >= time {
                break;
            }
            rest(due.saturating_sub(started.elapsed()));
            file.write_all_at(
                &[9; WRITE_BYTES],
                u64::from(number) % TAIL_BLOCKS * WRITE_BYTES as u64,
            )?;
            file.sync_data()?;
            summary.took(started.elapsed().saturating_sub(due));
        }
        Ok(DiskTail {
            p999_us: summary.quantile(0.999).as_micros() as u64,
            slowest_us: summary.quantile(1.0).as_micros() as u64,
        })
    })
    .await?
}

/// What is measured beside files that checkpoints write to.
struct BesideCheckpoints {
    syncs: Summary,
    /// Microseconds for a block of one of those files.
    page_read: f64,
}

async fn beside_checkpoints(directory: &Path) -> anyhow::Result<BesideCheckpoints> {
    let scratch = tempfile::tempdir_in(directory)?;
    let path = scratch.path().to_owned();
    tokio::task::spawn_blocking(move || {
        let databases = (0..WRITERS).map(|number| database(&path.join(number.to_string())));
        let databases = databases.collect::<anyhow::Result<Vec<_>>>()?;
        let page_read = time_of_reads(&databases[0])?;
        let stop = AtomicBool::new(false);
        let syncs = std::thread::scope(|scope| {
            let checkpoints: Vec<_> = databases
                .iter()
                .map(|file| scope.spawn(|| checkpoints(file, &stop)))
                .collect();
            let syncs = sync_for(&path.join("log"), BUSY_TIME, SYNC_PAUSE);
            stop.store(true, Ordering::Relaxed);
            for thread in checkpoints {
                thread.join().expect("a calibration does not panic")?;
            }
            syncs
        })?;
        Ok(BesideCheckpoints { syncs, page_read })
    })
    .await?
}

/// A file of blocks, on disk and in the system's memory.
fn database(path: &Path) -> anyhow::Result<File> {
    let file = File::options()
        .read(true)
        .write(true)
        .create_new(true)
        .open(path)?;
    let many = vec![7; 256 * WRITE_BYTES];
    for at in 0..BLOCKS / 256 {
        file.write_all_at(&many, at * many.len() as u64)?;
    }
    file.sync_data()?;
    Ok(file)
}

/// Microseconds for each of many scattered blocks, read into more buffers than a processor caches.
#[expect(clippy::cast_precision_loss, reason = "far fewer than 2^52 blocks")]
fn time_of_reads(file: &File) -> anyhow::Result<f64> {
    // Not zeros, which would be given no memory before they are written.
    let mut buffers = vec![[1; WRITE_BYTES]; 8192];
    let begun = Instant::now();
    for number in 0..BLOCKS {
        let place = usize::try_from(number)? % buffers.len();
        file.read_exact_at(&mut buffers[place], scattered(number))?;
    }
    Ok(begun.elapsed().as_secs_f64() * 1e6 / BLOCKS as f64)
}

/// Writes and syncs scattered blocks, again and again, as checkpoints do.
fn checkpoints(file: &File, stop: &AtomicBool) -> anyhow::Result<()> {
    let block = [8; WRITE_BYTES];
    let mut number = 0;
    while !stop.load(Ordering::Relaxed) {
        let begun = Instant::now();
        for _ in 0..CHECKPOINT_BLOCKS {
            number += 1;
            file.write_all_at(&block, scattered(number))?;
        }
        file.sync_data()?;
        rest(CHECKPOINT_EVERY.saturating_sub(begun.elapsed()));
    }
    Ok(())
}

#[expect(clippy::disallowed_methods, reason = "on a thread of its own, at a rate")]
fn rest(time: Duration) {
    std::thread::sleep(time);
}

/// Where a block is, so that neighbours in time are none on disk.
fn scattered(number: u64) -> u64 {
    number.wrapping_mul(STRIDE) % BLOCKS * WRITE_BYTES as u64
}

/// One request after the other.
fn lone_load(work: Work) -> Load {
    Load {
        work,
        clients: 1,
        keys: 1_000_000,
        value_bytes: 256,
        rate: None,
        length: Length::Time(TIME),
    }
}

/// Servers that do nothing, each in a process of its own, as servers are.
struct Nothing {
    endpoints: Vec<String>,
    channels: Vec<connection::Channel>,
    /// Killed when it goes.
    _servers: Vec<Child>,
}

impl Nothing {
    /// One that answers at once.
    async fn start() -> anyhow::Result<Self> {
        let port = free_ports(1)?[0];
        Self::reach(vec![port], vec![spawn_nothing(port, None)?]).await
    }

    /// Three that answer a read only when they have asked another one. What a member of a cluster asks for is whether there
    /// is a later leader: a follower asks the leader, and the leader a follower.
    async fn three() -> anyhow::Result<Self> {
        let ports = free_ports(WRITERS)?;
        let (leader, follower) = (ports[0], ports[1]);
        let asked = |port| Some(if port == leader { follower } else { leader });
        let servers = ports.iter().map(|port| spawn_nothing(*port, asked(*port)));
        let servers = servers.collect::<anyhow::Result<_>>()?;
        Self::reach(ports, servers).await
    }

    async fn reach(ports: Vec<u16>, servers: Vec<Child>) -> anyhow::Result<Self> {
        let endpoints: Vec<String> = ports.iter().map(|port| format!("127.0.0.1:{port}")).collect();
        let started = Instant::now();
        let channels = loop {
            match connection::connect(&endpoints, 10).await {
                Ok(channels) => break channels,
                Err(error) if started.elapsed() > START_TIMEOUT => return Err(error),
                Err(_) => tokio::time::sleep(Duration::from_millis(10)).await,
            }
        };
        Ok(Self {
            endpoints,
            channels,
            _servers: servers,
        })
    }

    /// One client, and a thousand.
    async fn loaded(&self) -> anyhow::Result<(Summary, Summary)> {
        let lone = lone_load(Work::Put);
        let load = Load {
            clients: 1000,
            ..lone.clone()
        };
        Ok((
            kv::run(&self.channels[..1], &lone).await?,
            kv::run(&self.channels, &load).await?,
        ))
    }

    /// The row's load beside its other one.
    async fn loaded_beside(&self, row: &BesideRow<'_>) -> anyhow::Result<Summary> {
        let endpoints = &self.endpoints;
        let channels = connection::connect(endpoints, row.connections).await?;
        let (summary, beside) = tokio::join!(
            kv::run(&channels, row.load),
            kv::run_beside(endpoints, row.beside_connections, row.beside)
        );
        beside?;
        summary
    }

    /// Requests a second.
    async fn loaded_by_tool(&self, row: &ToolRow<'_>) -> anyhow::Result<f64> {
        let endpoints = &self.endpoints;
        let said = etcd_tool::run(row.tool, endpoints, row.connections, row.clients, row.words).await?;
        anyhow::ensure!(
            said.errors == 0,
            "{}: {} requests to a server that does nothing failed",
            row.name,
            said.errors
        );
        Ok(said.rate)
    }
}

fn spawn_nothing(port: u16, asked: Option<u16>) -> anyhow::Result<Child> {
    let mut command = Command::new(std::env::current_exe()?);
    command.args(["nothing", "--port", &port.to_string()]);
    if let Some(asked) = asked {
        command.args(["--asked", &asked.to_string()]);
    }
    Ok(command.kill_on_drop(true).spawn()?)
}

/// A server that answers every call with an empty message, until it is killed. Reads only once the one at port `asked` has answered
/// something else, if there is one.
pub async fn serve_nothing(port: u16, asked: Option<u16>) -> anyhow::Result<()> {
    let listener = TcpListener::bind(("127.0.0.1", port)).await?;
    let asked = asked
        .map(|port| Endpoint::from_shared(format!("http://127.0.0.1:{port}")))
        .transpose()?
        .map(|endpoint| KvClient::new(endpoint.tcp_nodelay(true).connect_lazy()));
    let mut connections = tokio::task::JoinSet::new();
    loop {
        let (stream, _) = listener.accept().await?;
        stream.set_nodelay(true)?;
        let asked = asked.clone();
        connections.spawn(async move {
            let answer = service_fn(move |request| answer_nothing(request, asked.clone()));
            // The client's business if it breaks off.
            let _ = Builder::new(TokioExecutor::new())
                .serve_connection(TokioIo::new(stream), answer)
                .await;
        });
    }
}

async fn answer_nothing(
    request: Request<Incoming>,
    asked: Option<KvClient<Channel>>,
) -> Result<Response<BoxBody<Bytes, Infallible>>, Infallible> {
    let is_read = request.uri().path().ends_with("/Range");
    // Read whole, as any server has to.
    let _ = request.into_body().collect().await;
    if let Some(mut asked) = asked.filter(|_| is_read) {
        // It answers as long as the calibration takes.
        let _ = asked.txn(TxnRequest::default()).await;
    }
    Ok(empty_reply())
}

/// A unary call's reply in which no field is set.
pub fn empty_reply() -> Response<BoxBody<Bytes, Infallible>> {
    let trailers = async {
        let mut trailers = HeaderMap::new();
        trailers.insert("grpc-status", HeaderValue::from_static("0"));
        Some(Ok(trailers))
    };
    // Not compressed, of no length.
    let body = Full::new(Bytes::from_static(&[0; 5])).with_trailers(trailers);
    let mut response = Response::new(body.boxed());
    response
        .headers_mut()
        .insert("content-type", HeaderValue::from_static("application/grpc"));
    response
}
