//! Disk probes: the latency of a 4 KiB write plus fdatasync on an idle disk, with concurrent writers, and
//! during simulated checkpoints; and the cost of reading a block from the page cache.

use std::fs::File;
use std::io::Write;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::Context;
use serde::Serialize;
use tokio::time::Instant;

use super::{WRITERS, sleep};
use crate::stats::latency::Summary;

/// Bytes of each write that is synced: what a small batch of entries takes.
pub(super) const WRITE_BYTES: usize = 4096;

/// Blocks of a file that stands for a database: 256 MiB, far more than a processor caches.
const BLOCKS: u64 = 64 * 1024;
/// Blocks that a checkpoint writes, one a second: 3 MiB. About as much was written for each of our members in
/// a whole comparison, index files included, with half of etcd's rate of puts, and with 500 a second beside a
/// compaction: what the disk counted, less 8 KiB for each sync of a log.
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
/// Scatters blocks: odd, so that all of them have their turn.
const STRIDE: u64 = 40_503;

/// Writes and syncs 4 KiB again and again for `time`, with a pause after each, by so many writers with a file
/// of their own.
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

pub(super) fn sync_for(path: &Path, time: Duration, pause: Duration) -> anyhow::Result<Summary> {
    let mut file = File::create(path)?;
    let block = [7; WRITE_BYTES];
    let mut summary = Summary::default();
    let started = Instant::now();
    while started.elapsed() < time {
        let begun = Instant::now();
        file.write_all(&block)?;
        file.sync_data()?;
        summary.took(begun.elapsed());
        sleep(pause);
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

/// Overwrites and syncs a block of a file that nobody else uses, 200 times a second, for `time`. What this
/// takes from when it was due, a write takes too that came then, whatever the server.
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
            sleep(due.saturating_sub(started.elapsed()));
            file.write_all_at(&[9; WRITE_BYTES], u64::from(number) % TAIL_BLOCKS * WRITE_BYTES as u64)?;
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
pub(super) struct BesideCheckpoints {
    pub(super) syncs: Summary,
    /// Microseconds for a block of one of those files.
    pub(super) page_read: f64,
}

pub(super) async fn beside_checkpoints(directory: &Path) -> anyhow::Result<BesideCheckpoints> {
    let scratch = tempfile::tempdir_in(directory)?;
    let path = scratch.path().to_owned();
    tokio::task::spawn_blocking(move || {
        let databases = (0..WRITERS).map(|number| database(&path.join(number.to_string())));
        let databases = databases.collect::<anyhow::Result<Vec<_>>>()?;
        let page_read = time_of_reads(&databases[0])?;
        let stop = AtomicBool::new(false);
        let syncs = std::thread::scope(|scope| {
            let checkpoints: Vec<_> =
                databases.iter().map(|file| scope.spawn(|| checkpoints(file, &stop))).collect();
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
    let file = File::options().read(true).write(true).create_new(true).open(path)?;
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
        sleep(CHECKPOINT_EVERY.saturating_sub(begun.elapsed()));
    }
    Ok(())
}

/// Where a block is, so that neighbours in time are none on disk.
fn scattered(number: u64) -> u64 {
    number.wrapping_mul(STRIDE) % BLOCKS * WRITE_BYTES as u64
}
