//! `kelson-bench build`: builds the server with profile-guided optimization (PGO).
//!
//! It builds an instrumented server, runs three members of it under load, with and without TLS and workers,
//! and rebuilds with the resulting profile. This is not part of `cargo build --release` because it takes two
//! builds and needs `llvm-profdata`, which Rust ships in the separate `llvm-tools` component.
//!
//! Grouping the hot functions with lld's `-z keep-text-section-prefix` gains nothing, because lld already
//! orders the functions by the profile's call graph. Huge pages for the binary's code save about 10% of the
//! CPU time under a light load, but cost each member 24 MiB of memory.
//!
//! Code that the profile does not cover gets slower, so each new kind of request belongs in this load. The
//! variable `LLVM_PROFDATA` names another `llvm-profdata`.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::Context;
use tokio::task::JoinSet;

use super::kubernetes;
use crate::client::connection;
use crate::client::rpc;
use crate::cluster::Cluster;
use crate::cluster::binary::on_path;
use crate::cluster::setup::{Extras, Setup};
use crate::workload::apiserver::Apiserver;
use crate::workload::kv::{self, Length, Load, Work};
use crate::workload::list::{self, ListMode};
use crate::workload::values::Values;
use crate::workload::watch::{Fanout, Watching};

/// How long members do each kind of work. Longer: nothing is learned that is not known after some thousands
/// of requests.
const TIME: Duration = Duration::from_secs(5);

/// Lists of each kind, at most.
const LISTS: u32 = 20;

/// What members do: the work, clients, connections. Each kind that users have should be here, or the compiler
/// takes it for rare and makes it slower than a build without a profile.
const WORKS: [(Work, usize, usize); 9] = [
    (Work::Put, 1000, 10),
    (Work::Txn { puts: 10 }, 64, 8),
    (Work::Put, 64, 8),
    (Work::Put, 1, 1),
    (Work::Get { serializable: false }, 1000, 100),
    (Work::Get { serializable: true }, 1000, 100),
    (Work::KeepAlive, 64, 8),
    (Work::NodeLeases, 256, 10),
    (Work::Mixed, 64, 8),
];

/// The sizes and rates of further puts: Kubernetes' objects at an ordinary pace and at full speed, and large
/// values.
const PUTS: [(usize, Option<f64>); 3] = [(2048, Some(500.0)), (2048, None), (32 * 1024, None)];

/// How long members receive Kubernetes' requests one at a time. The compiler ranks code by how often it ran,
/// so these slow requests need longer than the saturating loads to count as hot.
const KUBERNETES_TIME: Duration = Duration::from_secs(25);

/// The rate of a quiet Kubernetes cluster, in requests per second. Timers fire and threads sleep between its
/// requests.
const KUBERNETES_QUIET_RATE: f64 = 100.0;

/// The resources that are written at the same time, so that an entry has a few commands.
const KUBERNETES_RESOURCES: [&str; 4] =
    ["/registry/configmaps/", "/registry/events/", "/registry/leases/", "/registry/secrets/"];

/// Builds the server of the workspace in the working directory below `directory`. Returns where it is. With
/// `falls_back`, a missing `llvm-profdata` gives a warning and a build without a profile. With `is_static`,
/// the result needs no shared library.
pub async fn build(directory: &Path, falls_back: bool, is_static: bool) -> anyhow::Result<PathBuf> {
    std::fs::create_dir_all(directory)?;
    let directory = std::path::absolute(directory)?;
    let rustc = Rustc::ask()?;
    let result = directory.join("kelson");
    let linking = Vec::from_iter(is_static.then(|| "-Ctarget-feature=+crt-static".to_owned()));
    let tool = match rustc.profile_tool() {
        Err(error) if falls_back => {
            eprintln!("warning: building without a profile, so the server will take more CPU: {error}");
            std::fs::copy(rustc.build(&directory, &linking)?, &result)?;
            return Ok(result);
        }
        tool => tool?,
    };
    let [profiles, profile] = ["profiles", "profile"].map(|name| directory.join(name));
    if profiles.exists() {
        std::fs::remove_dir_all(&profiles)?;
    }

    println!("1 of 3: a server that counts what it does");
    let server = rustc.build(&directory, &[format!("-Cprofile-generate={}", profiles.display())])?;
    println!("2 of 3: three members of it at work");
    let production = Setup { mutual_tls: true, workers: Some(2), ..Setup::of(3) };
    for setup in [Setup::of(3), production] {
        work(&server, setup, &directory).await?;
    }
    // kube-apiserver uses mutual TLS, and its members have workers only on larger machines.
    for workers in [Some(0), production.workers] {
        work_for_kubernetes(&server, Setup { workers, ..production }, &directory).await?;
    }
    work_for_many_nodes(&server, &directory).await?;
    let merged = run(Command::new(tool).args(["merge", "--output"]).arg(&profile).arg(&profiles));
    merged.context("what the members counted")?;
    println!("3 of 3: the server");
    let flags = [vec![format!("-Cprofile-use={}", profile.display())], linking].concat();
    std::fs::copy(rustc.build(&directory, &flags)?, &result)?;
    Ok(result)
}

/// Runs a cluster under the requests of kube-apiserver. It is a new one, because members stop compressing
/// after many random values.
async fn work_for_kubernetes(server: &Path, setup: Setup, directory: &Path) -> anyhow::Result<()> {
    println!("  Kubernetes' requests to {setup}");
    let mut cluster = Cluster::start_with(&server.to_string_lossy(), setup, directory).await?;
    let mut pods = Apiserver::start(&cluster.endpoints(), "/registry/pods/").await?;
    pods.run(None, KUBERNETES_TIME).await?;
    pods.run(Some(KUBERNETES_QUIET_RATE), TIME).await?;
    let mut clients = JoinSet::new();
    for prefix in KUBERNETES_RESOURCES {
        let mut client = Apiserver::start(&cluster.endpoints(), prefix).await?;
        clients.spawn(async move { client.run(None, TIME).await });
    }
    for result in clients.join_all().await {
        result?;
    }
    drop(pods);
    cluster.stop().await
}

/// Runs a cluster under the requests of a large Kubernetes cluster. Only this load has many compressible
/// commands in one entry, leases that expire with their keys, and compactions during the writes. Its watchers
/// ask for previous values.
async fn work_for_many_nodes(server: &Path, directory: &Path) -> anyhow::Result<()> {
    let server = server.to_string_lossy();
    let plan = kubernetes::Plan {
        servers: Vec::new(),
        nodes: 20_000,
        pods: 50_000,
        pods_per_second: 100.0,
        // Pods are deleted after 31 s.
        time: Duration::from_secs(45),
        event_ttl: Duration::from_secs(5),
        compaction: Duration::from_secs(10),
        members: 3,
        mutual_tls: true,
        extras: Extras::default(),
        values: Values::Compressible,
        maintenance: false,
        preload_bytes: 0,
        backup: false,
        restart: false,
        volume: None,
        directory: directory.to_owned(),
    };
    println!("  the requests of {} nodes", plan.nodes);
    kubernetes::live("training", &server, &plan).await?.stop().await
}

/// Runs a cluster under load. Members write what they have counted when they end in order.
async fn work(server: &Path, setup: Setup, directory: &Path) -> anyhow::Result<()> {
    let mut cluster = Cluster::start_with(&server.to_string_lossy(), setup, directory).await?;
    let load = |work, clients| Load {
        work,
        clients,
        keys: 100_000,
        value_bytes: 256,
        rate: None,
        length: Length::Time(TIME),
    };
    let puts =
        PUTS.map(|(value_bytes, rate)| (Load { value_bytes, rate, keys: 2000, ..load(Work::Put, 256) }, 8));
    let others = WORKS.map(|(work, clients, connections)| (load(work, clients), connections));
    for (load, connections) in puts.into_iter().chain(others) {
        println!("  {load}");
        let channels = connection::connect(&cluster.endpoints(), connections).await?;
        kv::run(&channels, &load).await?;
    }
    let channels = connection::connect(&cluster.endpoints(), 3).await?;
    for mode in [ListMode::Unary, ListMode::Streamed, ListMode::Paged] {
        println!("  lists of all keys {mode}");
        list::list(&channels[0], mode, LISTS, TIME).await?;
    }
    rpc::compact_everything(&channels[0]).await?;
    let watched =
        Fanout { watchers: 1000, streams: 10, keys: 1000, writers: 64, value_bytes: 256, time: TIME };
    println!("  {watched}");
    let watching = Watching::open(&channels, &watched).await?;
    watching.run(&channels).await?;
    cluster.stop().await
}

/// The compiler that cargo uses here.
struct Rustc {
    /// What it compiles for if nobody says anything else.
    host: String,
    llvm: u32,
    sysroot: PathBuf,
}

impl Rustc {
    fn ask() -> anyhow::Result<Self> {
        let program = std::env::var_os("RUSTC").unwrap_or_else(|| "rustc".into());
        let output = run(Command::new(&program).arg("-vV"))?;
        let field = |name: &str| output.lines().find_map(|line| line.strip_prefix(name));
        Ok(Self {
            host: field("host: ").context("rustc names no host")?.to_owned(),
            llvm: field("LLVM version: ").and_then(major).context("rustc has no LLVM")?,
            sysroot: run(Command::new(program).args(["--print", "sysroot"]))?.trim().into(),
        })
    }

    /// An `llvm-profdata` that can read what members count: one of this LLVM or a later one.
    fn profile_tool(&self) -> anyhow::Result<PathBuf> {
        const NAME: &str = "llvm-profdata";
        let component = self.sysroot.join("lib/rustlib").join(&self.host).join("bin");
        let candidates = [
            std::env::var_os("LLVM_PROFDATA").map(PathBuf::from),
            Some(component.join(NAME)),
            on_path(NAME).ok(),
        ];
        let reads = |tool: &PathBuf| {
            let output = run(Command::new(tool).arg("--version")).unwrap_or_default();
            let version = output.split_once("LLVM version ");
            version.and_then(|(_, version)| major(version)) >= Some(self.llvm)
        };
        let found = candidates.into_iter().flatten().find(reads);
        found.with_context(|| {
            format!(
                "no {NAME} of LLVM {} or later: `rustup component add llvm-tools` brings it, or name one in LLVM_PROFDATA",
                self.llvm
            )
        })
    }

    /// Builds the server with further `flags` for rustc. With a target named, what runs while it is built,
    /// such as macros, is built without, and only once.
    fn build(&self, directory: &Path, flags: &[String]) -> anyhow::Result<PathBuf> {
        let status = Command::new(std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()))
            .args(["build", "--profile=packaged", "--locked", "--bin", "kelson"])
            .args(["--target", &self.host, "--target-dir"])
            .arg(directory)
            // Added to the workspace's own flags, which the variable would replace.
            .args(["--config", &format!("build.rustflags={flags:?}")])
            .env_remove("RUSTFLAGS")
            .status()
            .context("cargo")?;
        anyhow::ensure!(status.success(), "cargo build ended with {status}");
        Ok(directory.join(&self.host).join("packaged/kelson"))
    }
}

/// What a program prints.
fn run(command: &mut Command) -> anyhow::Result<String> {
    let output = command.output().with_context(|| command.get_program().display().to_string())?;
    anyhow::ensure!(
        output.status.success(),
        "{} failed: {}",
        command.get_program().display(),
        String::from_utf8_lossy(&output.stderr)
    );
    Ok(String::from_utf8(output.stdout)?)
}

/// The first number of a version.
fn major(version: &str) -> Option<u32> {
    version.split('.').next()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_number_of_a_version_counts() {
        assert_eq!(major("22.1.2\n  Optimized build."), Some(22));
        assert_eq!(major("none"), None);
        assert!(major("none") < Some(1), "a tool that does not say is not taken");
    }
}
