//! [`SpaceProbe`]: measures the free space of the file systems that hold the database and the WAL.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use kelson_storage::disk::{Disk, DiskSpace};

use crate::config::NodeConfig;
use crate::environment::Environment;
use crate::health::DiskMonitor;
use crate::runtime::executor::Executor;

/// Interval between two measurements for the health report.
const MEASURE_EVERY: Duration = Duration::from_secs(5);

/// Reads the free space off the runtime, because a network file system may take long to tell.
#[derive(Clone)]
pub(super) struct SpaceProbe {
    disk: Arc<dyn Disk>,
    executor: Executor,
    data_dir: PathBuf,
    log_directory: PathBuf,
}

impl SpaceProbe {
    pub(super) fn new(environment: &Environment, config: &NodeConfig) -> Self {
        Self {
            disk: environment.disk.clone(),
            executor: environment.executor.clone(),
            data_dir: config.data_dir.clone(),
            log_directory: config.log_directory(),
        }
    }

    async fn measure(&self, directory: PathBuf) -> Option<DiskSpace> {
        let disk = self.disk.clone();
        let measuring = self.executor.blocking(move || Ok(disk.space(&directory).ok()));
        measuring.await.ok().flatten()
    }

    /// Returns the space of the WAL's file system, or `None` if that does not tell.
    pub(super) async fn of_log(&self) -> Option<DiskSpace> {
        self.measure(self.log_directory.clone()).await
    }

    /// Keeps `monitor` informed of the fuller file system, until the node stops.
    pub(super) async fn run(self, monitor: Arc<DiskMonitor>) {
        loop {
            let both = [self.measure(self.data_dir.clone()).await, self.of_log().await];
            monitor.set_space(
                both.into_iter()
                    .flatten()
                    .min_by_key(|space| space.free_permille()),
            );
            tokio::time::sleep(MEASURE_EVERY).await;
        }
    }
}
