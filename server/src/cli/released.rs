//! The entry points of single subcommands, which earlier releases have made public.

use std::process::ExitCode;

use super::environment;

fn run_named(name: &str, arguments: &[String], environment: &[(String, String)]) -> ExitCode {
    super::run(&[&[name.to_owned()], arguments].concat(), environment)
}

macro_rules! entry_points {
    ($($module:ident = $name:literal),*) => {$(
        #[doc = concat!("`kelson ", $name, "`.")]
        pub mod $module {
            /// Runs the subcommand with the `arguments` after its name.
            pub fn run(arguments: &[String]) -> std::process::ExitCode {
                super::run_named($name, arguments, &super::environment())
            }
        }
    )*};
}

entry_points!(
    dev = "dev",
    doctor = "doctor",
    shadow = "shadow",
    shrink = "shrink",
    status_command = "status"
);

/// `kelson check-adoption`.
pub mod check_adoption {
    /// Runs the subcommand with the `arguments` after its name.
    pub fn run(arguments: &[String], environment: &[(String, String)]) -> std::process::ExitCode {
        super::run_named("check-adoption", arguments, environment)
    }
}

/// `kelson snapshot`, `archive`, `wal-dump`, `db-hash` and `reset-root-password`.
pub mod offline {
    /// Runs the tool that the first argument names; `None` if it names none of them.
    pub fn run(arguments: &[String]) -> Option<std::process::ExitCode> {
        let (name, rest) = arguments.split_first()?;
        let is_tool = [
            "snapshot",
            "archive",
            "wal-dump",
            "db-hash",
            "reset-root-password",
        ]
        .contains(&&**name);
        is_tool.then(|| super::run_named(name, rest, &super::environment()))
    }
}
