//! [`Architecture`]: a processor that packages are built for, and the tools that this takes on another one.

use std::path::Path;
use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};

/// A 64-bit little-endian processor with Linux and glibc.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Architecture {
    /// As Debian, OCI and Go name it.
    pub name: &'static str,
    /// As GCC, Rust and QEMU name it.
    machine: &'static str,
    /// `e_machine` in elf(5).
    elf: u16,
}

impl Architecture {
    pub const ALL: [Self; 2] = [
        Self { name: "amd64", machine: "x86_64", elf: 62 },
        Self { name: "arm64", machine: "aarch64", elf: 183 },
    ];

    pub fn named(name: &str) -> Result<Self> {
        let found = Self::ALL.into_iter().find(|known| known.name == name);
        found.with_context(|| format!("the architecture must be amd64 or arm64, not {name:?}"))
    }

    /// Returns the architecture of the program with these `contents`; `None` for any other file.
    pub fn of_program(contents: &[u8]) -> Option<Self> {
        let machine = contents.get(18..20).filter(|_| contents.starts_with(b"\x7fELF"))?;
        Self::ALL.into_iter().find(|known| known.elf.to_le_bytes() == machine)
    }

    pub fn is_native(self) -> bool {
        self.machine == std::env::consts::ARCH
    }

    /// Returns Rust's name for the target.
    pub fn target(self) -> String {
        format!("{}-unknown-linux-gnu", self.machine)
    }

    /// Returns the name of a program of GCC or binutils for this architecture.
    pub fn tool(self, name: &str) -> String {
        if self.is_native() { name.to_owned() } else { format!("{}-linux-gnu-{name}", self.machine) }
    }

    /// Returns a command that runs `program`, under qemu-user if need be.
    pub fn run(self, program: &Path) -> Command {
        if self.is_native() {
            return Command::new(program);
        }
        let mut command = Command::new(self.emulator());
        command.arg(program);
        command
    }

    fn emulator(self) -> String {
        format!("qemu-{}", self.machine)
    }

    /// Fails, with the remedy, unless this machine can build and run the server for this architecture.
    pub fn check_tools(self) -> Result<()> {
        if self.is_native() {
            return Ok(());
        }
        for program in [self.tool("gcc"), self.emulator()] {
            let package = self.machine.replace('_', "-");
            ensure!(
                exists(&program),
                "{program} is missing; on Debian, install gcc-{package}-linux-gnu, libc6-dev-{}-cross and qemu-user",
                self.name
            );
        }
        let mut rustc = Command::new(std::env::var_os("RUSTC").unwrap_or_else(|| "rustc".into()));
        let libraries = rustc.args(["--print", "target-libdir", "--target", &self.target()]).output()?.stdout;
        let has_std = Path::new(String::from_utf8(libraries)?.trim()).is_dir();
        ensure!(has_std, "Rust's standard library is missing; run `rustup target add {}`", self.target());
        Ok(())
    }
}

/// Whether `program` is on `PATH`.
pub fn exists(program: &str) -> bool {
    let mut command = Command::new(program);
    command.arg("--help").stdout(Stdio::null()).stderr(Stdio::null()).status().is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_program_names_its_architecture() {
        let own = std::fs::read(std::env::current_exe().unwrap()).unwrap();
        assert!(Architecture::of_program(&own).unwrap().is_native());
        assert_eq!(Architecture::of_program(b"#!/bin/sh\nexec something else\n"), None);
        assert_eq!(Architecture::of_program(b"\x7fELF"), None);
    }
}
