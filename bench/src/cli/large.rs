//! The flags of `large`.

use std::num::NonZeroU32;

use anyhow::ensure;
use clap::Command;

use super::{Flags, default_of, directory_flag, flag, parse_value, volume};
use crate::cluster::binary;
use crate::suite::large::{ColdPlan, KEYS_MIN, Plan, Step, VALUE_BYTES_MAX};

pub(super) fn command() -> Command {
    Command::new("large")
        .about("Measure maintenance, large deletions, restarts and recoveries on one large member")
        .args([
            flag("server", "BINARY", "Kelson or etcd [default: kelson in this program's directory]"),
            flag("keys", "N", "Keys to load").default_value("1000000"),
            flag("value-bytes", "N", "Size of each value").default_value("1000"),
            flag(
                "steps",
                "STEP,...",
                "Steps to run; each loads the data that it needs. `cold` selects all steps after a reboot",
            )
            .default_value(default_of(&Step::DEFAULT.map(Step::name))),
            flag("stall-seconds", "N", "Time without progress after which a step fails").default_value("120"),
            flag("settle-seconds", "N", "Longest wait for an idle member, before and after a step")
                .default_value("10"),
            flag("cold-gib", "N", "Size of the Kubernetes objects of the cold steps, in GiB")
                .default_value("2"),
            flag("cold-objects", "PATH", "History that has those objects, compressed with xz")
                .default_value("bench/data/k8s-history.jsonl.xz"),
            flag(
                "cold-memory-mib",
                "N",
                "Memory limit of the member in the cold steps, with its page cache; needs root",
            ),
            directory_flag(),
        ])
        .args(volume::flags())
}

pub(super) fn plan(flags: Flags<'_>) -> anyhow::Result<Plan> {
    let plan = Plan {
        server: flags.optional("server")?.map_or_else(binary::sibling_server, Ok)?,
        keys: flags.value("keys")?,
        value_bytes: flags.value("value-bytes")?,
        steps: steps(flags)?,
        stall: flags.seconds("stall-seconds")?,
        settle: flags.seconds("settle-seconds")?,
        cold: ColdPlan {
            bytes: flags.gib("cold-gib")?,
            objects: flags.value("cold-objects")?,
            memory_bytes: flags
                .optional::<NonZeroU32>("cold-memory-mib")?
                .map(|mib| u64::from(mib.get()) << 20),
        },
        volume: volume::spec(flags)?,
        directory: flags.value("dir")?,
    };
    ensure!(plan.keys >= KEYS_MIN, "--keys must be at least {KEYS_MIN}");
    ensure!(plan.value_bytes <= VALUE_BYTES_MAX, "--value-bytes must be at most {VALUE_BYTES_MAX}");
    ensure!(!plan.stall.is_zero(), "--stall-seconds must be greater than 0");
    ensure!(plan.cold.bytes > 0, "--cold-gib must be greater than 0");
    ensure!(
        plan.cold.memory_bytes.is_none() || plan.has_cold_steps(),
        "--cold-memory-mib needs a cold step in --steps"
    );
    Ok(plan)
}

fn steps(flags: Flags<'_>) -> anyhow::Result<Vec<Step>> {
    let mut steps = Vec::new();
    for name in flags.text("steps")?.split(',') {
        match name {
            "cold" => steps.extend(Step::COLD),
            _ => steps.push(parse_value("steps", name)?),
        }
    }
    Ok(steps)
}
