//! Starts the background tasks of a member. They end when the server drains.

use std::sync::Arc;

use futures::FutureExt;
use kelson_archive::member::{ArchiveThread, Options};
use kelson_shared::config::Config;
use kelson_shared::config::bootstrap::Bootstrap;
use kelson_shared::data::backup_space::own_directories;
use tokio::sync::mpsc;
use tracing::error;

use super::Server;
use crate::api::services::{Member, auth, near_quota, quota};
use crate::backup::schedule::Schedule;
use crate::server::plaintext_backups::{self, Withheld};
use crate::server::{auto_compaction, publish, reverted};

impl Server {
    /// Runs `task` until it ends or the server drains.
    pub(super) fn spawn_until_drained(&self, task: impl Future<Output: Send> + Send + 'static) {
        let drain = self.stop.drain.clone();
        self.service_tasks.spawn(async move { drop(drain.run_until_cancelled(task).await) }.boxed());
    }

    /// Starts the tasks that look after this member's quota, token keys, backups and archive.
    pub(super) fn start_member_tasks(&mut self, config: &Config, member: &Arc<Member>, withheld: Withheld) {
        self.spawn_until_drained(quota::watch(member.clone()));
        self.spawn_until_drained(near_quota::run(member.clone()));
        self.spawn_until_drained(auth::maintain_tokens(member.clone()));
        let (metrics, faults) = (member.backups.clone(), member.faults.clone());
        let is_plaintext = plaintext_backups::is_unintended(config);
        metrics.is_plaintext.store(is_plaintext, std::sync::atomic::Ordering::Relaxed);
        if let Some(backups) = Schedule::new(config, self.node.clone(), withheld.schedule, metrics, faults) {
            self.spawn_until_drained(backups.run());
        }
        let archive = config.archive.clone();
        if let Some(location) = archive.location {
            self.node.report_archive_retention(archive.retention);
            // A cluster that was restored or has grown would not get its present id from its flags again.
            let mut cluster_ids = vec![self.node.cluster_id()];
            cluster_ids.extend(Bootstrap::from_flags(config).map(|initial| initial.cluster_id));
            cluster_ids.dedup();
            let (lost_revisions, receiver) = mpsc::channel(1);
            self.lost_revisions = Some(receiver);
            let options = Options {
                needs_precedent: withheld.archive,
                cluster_ids,
                lost_revisions: reverted::may_raise(config).then_some(lost_revisions),
                allows_plaintext: archive.allows_plaintext,
                ..Options::new(archive.retention, archive.recipients)
            };
            let started = ArchiveThread::start(
                self.node.clone(),
                location,
                (&self.config.data_dir, own_directories(&self.config)),
                options,
                member.archive.clone(),
                member.faults.clone(),
            );
            self.archive = started.inspect_err(|error| error!(%error, "cannot start archiving")).ok();
        }
    }

    /// Starts the tasks that propose for the whole cluster.
    pub(super) fn start_cluster_tasks(&self) {
        if let Some(settings) = self.config.cluster.auto_compaction {
            let compacting = auto_compaction::run(self.node.clone(), settings);
            self.spawn_until_drained(compacting);
        }
        let agreement = publish::agree_on_version(self.node.clone());
        self.spawn_until_drained(agreement);
    }
}
