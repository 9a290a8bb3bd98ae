//! [`Suite`]: a suite that is a program of its own, and the tools that it needs. Tools are installed below
//! `target/`.

use std::path::Path;
use std::process::Command;

const PROTOC_PREFIX: &str = "target/tools/protoc";

/// The program of a suite, and what it needs.
#[derive(Debug)]
pub(super) struct Suite {
    /// A command line for `sh`, which runs in the root of the workspace.
    pub(super) command: &'static str,
    pub(super) needs_protoc: bool,
}

impl Suite {
    /// Returns the commands that install the missing tools into the workspace at `root`, and run the suite.
    pub(super) fn commands(&self, root: &Path) -> Vec<Command> {
        if !self.needs_protoc {
            return vec![shell(self.command)];
        }
        let install = (!root.join(PROTOC_PREFIX).join("bin/protoc").exists()).then(|| {
            shell(&format!(
                "micromamba create --quiet --yes --prefix $PWD/{PROTOC_PREFIX} --override-channels --channel conda-forge libprotobuf"
            ))
        });
        let run = shell(&format!(r#"PATH="$PWD/{PROTOC_PREFIX}/bin:$PATH" {}"#, self.command));
        install.into_iter().chain([run]).collect()
    }
}

/// Returns a command for `line`. Like [`kelson_jepsen::cargo::command`], it does not pass on what cargo says
/// of this package.
pub(super) fn shell(line: &str) -> Command {
    let mut shell = Command::new("sh");
    shell.args(["-c", line]);
    for (name, _) in kelson_jepsen::cargo::command().get_envs() {
        shell.env_remove(name);
    }
    shell
}
