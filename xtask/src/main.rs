//! `cargo xtask`: the command line of the long suites and of packaging. One module per subcommand; each suite prints
//! what it will do, its seed, its progress, and how to run the same again.

mod cluster;
mod commands;
mod dist;
mod etcd_tests;
mod fuzz;
mod ledger;
mod long;
mod mutants;
mod power_cut;
mod recheck;
mod release;
mod sim;
mod upgrade;

use std::process::ExitCode;

const USAGE: &str = "usage: cargo xtask <command> [flags]

commands:";

/// A subcommand: its name, one line of help, and what runs it.
struct Subcommand {
    name: &'static str,
    help: &'static str,
    run: fn(Vec<String>) -> anyhow::Result<()>,
}

/// Every subcommand, in the order of the help text.
const SUBCOMMANDS: &[Subcommand] = &[
    Subcommand {
        name: "long",
        help: "all suites that are too slow for CI; run it after a change to consensus or storage [--only STEP]",
        run: long::run,
    },
    Subcommand {
        name: "cluster",
        help: "run real members under kills, partitions and other faults",
        run: cluster::run,
    },
    Subcommand {
        name: "dist",
        help: "build a tarball, a Debian package and an OCI image archive",
        run: dist::run,
    },
    Subcommand {
        name: "mutants",
        help: "mutation testing: enable one mutant at a time and check that the tests fail [--gate | --only M07,M12]",
        run: mutants::run,
    },
    Subcommand {
        name: "etcd-tests",
        help: "run etcd's own tests/common suite against Kelson [--run PATTERN]",
        run: etcd_tests::run,
    },
    Subcommand {
        name: "fuzz",
        help: "fuzz the WAL, snapshots, peer messages, requests and certificates",
        run: fuzz::run,
    },
    Subcommand {
        name: "power-cut",
        help: "cut the power of members on loop-mounted file systems",
        run: power_cut::run,
    },
    Subcommand {
        name: "recheck",
        help: "run the checkers again on the files of a kept episode",
        run: recheck::run,
    },
    Subcommand {
        name: "sim",
        help: sim::HELP,
        run: sim::run,
    },
    Subcommand {
        name: "upgrade",
        help: "upgrade three members from a release under load, and roll them back: --from VERSION | --from-binary PATH",
        run: upgrade::run,
    },
];

fn main() -> ExitCode {
    let mut arguments = std::env::args().skip(1);
    let name = arguments.next().unwrap_or_default();
    let Some(subcommand) = SUBCOMMANDS.iter().find(|subcommand| subcommand.name == name) else {
        eprintln!("{USAGE}");
        for subcommand in SUBCOMMANDS {
            eprintln!("  {:<14} {}", subcommand.name, subcommand.help);
        }
        return ExitCode::FAILURE;
    };
    ledger::remember_tree();
    match (subcommand.run)(arguments.collect()) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("cargo xtask {name}: {error:#}");
            ExitCode::FAILURE
        }
    }
}
