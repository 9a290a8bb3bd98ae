//! [`Output`]: blocking writes of whole lines to stderr, stdout or a file.

use std::fs::{File, OpenOptions};
use std::io::{self, Write};
use std::os::fd::{AsFd, AsRawFd};
use std::os::unix::fs::OpenOptionsExt;

use crate::config::LogOutput;

/// Mode of a log file: its owner only.
const FILE_MODE: u32 = 0o600;

/// One destination of `--log-outputs`.
pub(super) struct Output {
    file: File,
    /// Whether a failed write left part of a line behind.
    is_mid_line: bool,
}

impl Output {
    pub(super) fn new(file: File) -> Self {
        Self {
            file,
            is_mid_line: false,
        }
    }

    /// Opens `output`. The standard streams are duplicated, so a blocked write holds none of the standard library's locks.
    pub(super) fn open(output: &LogOutput) -> Result<Self, String> {
        let (name, file) = match output {
            LogOutput::Stderr => ("stderr".into(), duplicate(io::stderr())),
            LogOutput::Stdout => ("stdout".into(), duplicate(io::stdout())),
            LogOutput::File(path) => (
                path.to_string_lossy(),
                OpenOptions::new()
                    .append(true)
                    .create(true)
                    .mode(FILE_MODE)
                    .open(path),
            ),
        };
        file.map(Self::new)
            .map_err(|error| format!("cannot open log output {name}: {error}"))
    }

    /// Writes `line`, which ends in a newline, and blocks for as long as that takes. One `write` per line keeps lines
    /// of up to `PIPE_BUF` bytes intact on a pipe that has other writers.
    pub(super) fn write_line(&mut self, line: &[u8]) -> io::Result<()> {
        if self.is_mid_line {
            self.write_all(b"\n")?;
        }
        self.write_all(line)
    }

    fn write_all(&mut self, mut bytes: &[u8]) -> io::Result<()> {
        while !bytes.is_empty() {
            match self.file.write(bytes) {
                Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
                Ok(written) => {
                    bytes = &bytes[written..];
                    self.is_mid_line = !bytes.is_empty();
                }
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                // Another process that shares the stream may have made it non-blocking.
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => self.wait_until_writable()?,
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    fn wait_until_writable(&self) -> io::Result<()> {
        let mut request = libc::pollfd {
            fd: self.file.as_raw_fd(),
            events: libc::POLLOUT,
            revents: 0,
        };
        // SAFETY: the pointer is to one live `pollfd`, and the descriptor is open while `self` is borrowed.
        if unsafe { libc::poll(&raw mut request, 1, -1) } >= 0 {
            return Ok(());
        }
        match io::Error::last_os_error() {
            error if error.kind() == io::ErrorKind::Interrupted => Ok(()),
            error => Err(error),
        }
    }
}

fn duplicate(stream: impl AsFd) -> io::Result<File> {
    stream.as_fd().try_clone_to_owned().map(File::from)
}
