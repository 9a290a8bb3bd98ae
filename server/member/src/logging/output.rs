//! [`Output`]: blocking writes of whole lines to stderr, stdout or a file.

use std::fs::{File, OpenOptions};
use std::io::{self, Write};
use std::os::fd::AsFd;
use std::os::unix::fs::OpenOptionsExt;

use kelson_shared::config::{LogOutput, LogRotation};
use rustix::event::{PollFd, PollFlags, poll};
use rustix::io::Errno;

use super::rotation::RotatingFile;

/// Mode of a log file: its owner only.
pub(super) const FILE_MODE: u32 = 0o600;

/// One destination of `--log-outputs`.
pub(super) struct Output {
    sink: Sink,
    /// Whether a failed write left part of a line behind.
    is_mid_line: bool,
}

enum Sink {
    File(File),
    Rotating(RotatingFile),
}

impl Output {
    #[cfg(test)]
    pub(super) fn new(file: File) -> Self {
        Self { sink: Sink::File(file), is_mid_line: false }
    }

    /// Opens `output`, which `rotation` applies to if it is a file. The standard streams are duplicated, so a
    /// blocked write holds none of the standard library's locks.
    pub(super) fn open(output: &LogOutput, rotation: Option<&LogRotation>) -> Result<Self, String> {
        let (name, sink) = match (output, rotation) {
            (LogOutput::Stderr, _) => ("stderr".into(), duplicate(io::stderr())),
            (LogOutput::Stdout, _) => ("stdout".into(), duplicate(io::stdout())),
            (LogOutput::File(path), Some(rotation)) => {
                (path.to_string_lossy(), RotatingFile::open(path, *rotation).map(Sink::Rotating))
            }
            (LogOutput::File(path), None) => {
                kelson_storage::disk::owner::prepare_file(path);
                let file = OpenOptions::new().append(true).create(true).mode(FILE_MODE).open(path);
                (path.to_string_lossy(), file.map(Sink::File))
            }
        };
        Ok(Self {
            sink: sink.map_err(|error| format!("cannot open log output {name}: {error}"))?,
            is_mid_line: false,
        })
    }

    /// Writes `line`, which ends in a newline, and blocks for as long as that takes. One `write` per line
    /// keeps lines of up to `PIPE_BUF` bytes intact on a pipe that has other writers.
    pub(super) fn write_line(&mut self, line: &[u8]) -> io::Result<()> {
        if self.is_mid_line {
            self.write_all(b"\n")?;
        }
        self.write_all(line)
    }

    fn write_all(&mut self, mut bytes: &[u8]) -> io::Result<()> {
        while !bytes.is_empty() {
            let written = match &mut self.sink {
                Sink::File(file) => file.write(bytes),
                Sink::Rotating(file) => file.write(bytes),
            };
            match written {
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
        let Sink::File(file) = &self.sink else {
            return Err(io::ErrorKind::WouldBlock.into());
        };
        match poll(&mut [PollFd::new(file, PollFlags::OUT)], None) {
            Ok(_) | Err(Errno::INTR) => Ok(()),
            Err(errno) => Err(errno.into()),
        }
    }
}

fn duplicate(stream: impl AsFd) -> io::Result<Sink> {
    Ok(Sink::File(stream.as_fd().try_clone_to_owned()?.into()))
}
