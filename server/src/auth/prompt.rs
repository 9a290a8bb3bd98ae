//! Reads a password from standard input, without echo if that is a terminal.

use std::io::{self, BufRead, IsTerminal, Read, Write};

/// Most bytes that are read as a password. A valid one has at most 72.
const LINE_BYTES_MAX: u64 = 1024;

/// Reads one line, without its end. Only a terminal is shown `prompt`.
pub fn read_password(prompt: &str) -> io::Result<String> {
    let _hidden = io::stdin()
        .is_terminal()
        .then(|| HiddenInput::prompt(prompt))
        .transpose()?;
    let mut line = String::new();
    io::stdin().lock().take(LINE_BYTES_MAX).read_line(&mut line)?;
    Ok(line.trim_end_matches(['\r', '\n']).to_owned())
}

/// Keeps the terminal's echo off, and restores the settings that it holds when it is dropped.
struct HiddenInput(libc::termios);

impl HiddenInput {
    fn prompt(text: &str) -> io::Result<Self> {
        // SAFETY: `termios` is plain data, for which all zeros are valid.
        let mut settings: libc::termios = unsafe { std::mem::zeroed() };
        // SAFETY: the pointer is to a live value of the right type.
        if unsafe { libc::tcgetattr(libc::STDIN_FILENO, &raw mut settings) } != 0 {
            return Err(io::Error::last_os_error());
        }
        let hidden = Self(settings);
        settings.c_lflag = (settings.c_lflag & !libc::ECHO) | libc::ECHONL;
        set_terminal(&settings)?;
        io::stderr().write_all(text.as_bytes())?;
        Ok(hidden)
    }
}

impl Drop for HiddenInput {
    fn drop(&mut self) {
        // It fails only if the terminal is gone.
        let _ = set_terminal(&self.0);
    }
}

fn set_terminal(settings: &libc::termios) -> io::Result<()> {
    // SAFETY: the pointer is to a live value of the right type.
    match unsafe { libc::tcsetattr(libc::STDIN_FILENO, libc::TCSANOW, settings) } {
        0 => Ok(()),
        _ => Err(io::Error::last_os_error()),
    }
}
