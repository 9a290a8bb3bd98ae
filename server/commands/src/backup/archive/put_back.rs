//! `kelson archive put-back`: restores some keys as of one moment of the archive into a running cluster.

use std::io::Write;

use clap::Args;
use kelson_archive::time;

use super::source::{Moment, OwnArchive, Source};
use crate::backup::put_back::moment::{PutBack, PutBackFlags};
use crate::backup::put_back::{Cluster, Origin};
use crate::common::blocking::Blocking;
use crate::common::cluster_directory::Pause;
use crate::common::connection::Connection;
use crate::common::output::CommandError;
use crate::common::secrets::Identity;

/// Restore keys as of one moment into a running cluster, through the first endpoint that knows a leader.
///
/// No other key is changed, none is deleted, and keys with a lease are skipped. It is safe to repeat. For
/// several of Kubernetes' objects, stop kube-controller-manager and all operators first. The command refuses
/// a write that would make Kubernetes delete an object in use. A base is unpacked in $TMPDIR.
#[derive(Args)]
#[command(override_usage = "kelson archive put-back [URL] (--at TIME | --revision N) \
    (--exact KEY | --prefix P | --namespace N | --crd NAME) [flags]")]
pub struct PutKeysBack {
    #[command(flatten)]
    pub(super) archive: OwnArchive,
    #[command(flatten)]
    moment: Moment,
    #[command(flatten)]
    put_back: PutBackFlags,
    #[command(flatten)]
    identity: Identity,
    #[command(flatten)]
    connection: Connection,
}

pub(super) fn run(arguments: &PutKeysBack, pause: Pause, output: &mut dyn Write) -> Result<(), CommandError> {
    let target = arguments.moment.target()?;
    let put_back = PutBack::of(&arguments.put_back, Origin::Archive, pause)?;
    let archive = arguments.archive.named()?;
    let mut cluster = Cluster::new(Blocking::connect(&arguments.connection.access()?)?);
    let mut source = Source::open(&archive, &arguments.identity, std::env::temp_dir())?;
    if source.timelines().count() > 1 {
        source.running = cluster.position().map(|position| position.timeline);
    }
    let restored = source.restore(target, &put_back.filter())?;
    let revision = restored.merge.revision();
    let time = time::format(restored.time_ms);
    let moment = format!("revision {revision} of timeline {}, as of {time}", restored.id);
    put_back.run(&restored.merge, &moment, &mut cluster, output)
}
