//! The flags of `large`.

use anyhow::ensure;
use clap::Command;

use super::{Flags, default_of, directory_flag, flag};
use crate::cluster::binary;
use crate::suite::large::{KEYS_MIN, Plan, Step, VALUE_BYTES_MAX};

pub(super) fn command() -> Command {
    Command::new("large")
        .about("Measure maintenance, large deletions, restarts and recoveries on one large member")
        .args([
            flag(
                "server",
                "BINARY",
                "Kelson or etcd [default: kelson in this program's directory]",
            ),
            flag("keys", "N", "Keys to load").default_value("1000000"),
            flag("value-bytes", "N", "Size of each value").default_value("1000"),
            flag(
                "steps",
                "STEP,...",
                "Steps to run; each loads the data that it needs",
            )
            .default_value(default_of(&Step::ALL.map(Step::name))),
            flag(
                "stall-seconds",
                "N",
                "Time without progress after which a step fails",
            )
            .default_value("120"),
            flag(
                "settle-seconds",
                "N",
                "Longest wait for an idle member, before and after a step",
            )
            .default_value("10"),
            directory_flag(),
        ])
}

pub(super) fn plan(flags: Flags<'_>) -> anyhow::Result<Plan> {
    let plan = Plan {
        server: flags
            .optional("server")?
            .map_or_else(binary::sibling_server, Ok)?,
        keys: flags.value("keys")?,
        value_bytes: flags.value("value-bytes")?,
        steps: flags.list("steps")?,
        stall: flags.seconds("stall-seconds")?,
        settle: flags.seconds("settle-seconds")?,
        directory: flags.value("dir")?,
    };
    ensure!(plan.keys >= KEYS_MIN, "--keys must be at least {KEYS_MIN}");
    ensure!(
        plan.value_bytes <= VALUE_BYTES_MAX,
        "--value-bytes must be at most {VALUE_BYTES_MAX}"
    );
    ensure!(!plan.stall.is_zero(), "--stall-seconds must be greater than 0");
    Ok(plan)
}
