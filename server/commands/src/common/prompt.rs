//! Reads a password from standard input, without echo if that is a terminal.

use std::fs::File;
use std::io::{self, BufRead, BufReader, IsTerminal, Read, Write};
use std::os::fd::AsFd;

use anyhow::Context;
use rustix::termios::{LocalModes, OptionalActions, Termios, tcgetattr, tcsetattr};

/// Most bytes that are read as a password. A valid password has at most 72 bytes, which is bcrypt's limit.
const LINE_BYTES_MAX: u64 = 1024;

/// Reads one line, and returns it without the newline. Prints `prompt` first if standard input is a terminal.
pub(crate) fn read_password(prompt: &str) -> anyhow::Result<String> {
    read_line(prompt).context("cannot read the password")
}

fn read_line(prompt: &str) -> io::Result<String> {
    let _echo_guard = io::stdin().is_terminal().then(|| HiddenInput::prompt(prompt)).transpose()?;
    let mut line = String::new();
    // One byte at a time, so that the next line is left for the next command of a script.
    let input = File::from(io::stdin().as_fd().try_clone_to_owned()?);
    BufReader::with_capacity(1, input).take(LINE_BYTES_MAX).read_line(&mut line)?;
    Ok(line.trim_end_matches(['\r', '\n']).to_owned())
}

/// Keeps the terminal's echo off, and restores the settings that it holds when it is dropped.
struct HiddenInput(Termios);

impl HiddenInput {
    fn prompt(text: &str) -> io::Result<Self> {
        let mut settings = tcgetattr(io::stdin())?;
        let guard = Self(settings.clone());
        settings.local_modes = (settings.local_modes - LocalModes::ECHO) | LocalModes::ECHONL;
        set_terminal(&settings)?;
        io::stderr().write_all(text.as_bytes())?;
        Ok(guard)
    }
}

impl Drop for HiddenInput {
    fn drop(&mut self) {
        // It fails only if the terminal is gone.
        let _ = set_terminal(&self.0);
    }
}

fn set_terminal(settings: &Termios) -> io::Result<()> {
    Ok(tcsetattr(io::stdin(), OptionalActions::Now, settings)?)
}
