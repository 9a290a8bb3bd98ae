//! `kelson archive put-back`: restores some keys as of one moment of the archive into a running cluster.

use std::io::Write;

use kelson_archive::time;

use super::source::{self, Source};
use crate::backup::put_back::moment::{self, PutBack};
use crate::backup::put_back::{KEY_FLAGS, Origin, WRITE_FLAGS};
use crate::common::arguments::Arguments;
use crate::common::blocking::Blocking;
use crate::common::command::{Command, Takes};
use crate::common::connection;
use crate::common::output::CommandError;

#[rustfmt::skip]
pub(super) const COMMAND: Command = Command {
    name: "archive put-back",
    synopsis: "URL (--at TIME | --revision N) (--exact KEY | --prefix P | --namespace N | --crd NAME) [flags]",
    summary: "Restore a key, a prefix, a namespace or a CRD into a running cluster.",
    about: "Restore keys as of one moment into a running cluster, through the first endpoint that knows a leader. No other \
            key is changed, none is deleted, and keys with a lease are skipped. It is safe to repeat. For Kubernetes, \
            stop kube-controller-manager and all operators first. The command refuses a write that would make Kubernetes \
            delete an object in use. A base is unpacked in $TMPDIR.",
    takes: Takes::Operands(&["URL"]),
    flags: &[KEY_FLAGS, moment::FLAGS, WRITE_FLAGS, source::MOMENT, connection::FLAGS],
    run,
};

fn run(arguments: &Arguments, output: &mut dyn Write) -> Result<(), CommandError> {
    let target = source::target(arguments)?;
    let put_back = PutBack::of(arguments, Origin::Archive)?;
    let client = Blocking::connect(&connection::access(arguments)?)?;
    let restored = Source::open(arguments, std::env::temp_dir())?.restore(target, &put_back.filter())?;
    let revision = restored.merge.revision();
    let time = time::format(restored.time_ms);
    let moment = format!("revision {revision} of timeline {}, as of {time}", restored.id);
    put_back.run(&restored.merge, &moment, client, output)
}
