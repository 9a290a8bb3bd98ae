//! [`Agent`]: a temporary copy of the `kelson` binary on a machine, which does that machine's part of a
//! migration between etcd and Kelson.

use std::fs::File;
use std::io::{self, Read, Write};
use std::os::unix::fs::FileExt;
use std::time::Duration;

use anyhow::{Context, bail};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde::de::DeserializeOwned;

use super::machine::{Remote, call};
use super::session::Session;
use crate::cluster::desired::binary::Binary;
use crate::host_migration::protocol::{AGENT_COMMAND, Call, DATA, Options, REPLY, Request};
use kelson_member::base::escape::shell_word;

/// Time limit of the copy's arrival after its last byte was sent, and of an observation. Other requests have
/// none, because their time grows with the data.
const SHORT_TIMEOUT: Duration = Duration::from_secs(60);

/// A machine with a copy of the binary. The copy is deleted when this value is dropped, or when the machine
/// has not heard from the workstation for a minute.
pub(crate) struct Agent {
    pub remote: Remote,
    pub options: Options,
    /// The directory of the copy, as a word of the shell.
    directory: String,
    /// Keeps the copy.
    holder: Session,
}

/// A shadow whose copy is equal to etcd's data, and that follows etcd.
pub(crate) struct RunningShadow(Session);

impl RunningShadow {
    pub(crate) fn request_stop(&mut self) {
        self.0.end_input();
    }

    /// Waits until the shadow has saved its copy.
    pub(crate) fn await_stop(self) -> anyhow::Result<()> {
        self.0.finish(Duration::MAX).map(drop)
    }
}

impl Agent {
    /// Copies `binary` to the machine of `remote`.
    pub(crate) fn install(mut remote: Remote, binary: &Binary, options: Options) -> anyhow::Result<Self> {
        let mut file =
            File::open(&binary.path).with_context(|| format!("cannot read {}", binary.path.display()))?;
        let bytes = file.metadata()?.len().to_string();
        let mut session = remote.start_script(
            &call("receive_agent", [&*bytes, binary.digest()?]),
            "await_silence",
        )?;
        session.send(&mut file)?;
        let directory = session.await_end(SHORT_TIMEOUT)?.concat();
        Ok(Self {
            remote,
            options,
            directory: shell_word(&directory),
            holder: session.keep_alive()?,
        })
    }

    /// Whether the connection to the machine has ended.
    pub(crate) fn is_lost(&mut self) -> bool {
        !self.holder.is_alive()
    }

    /// Keeps other runs off the machine, until this value is dropped.
    pub(crate) fn lock(&mut self) -> anyhow::Result<()> {
        if self.remote.is_locked() {
            Ok(())
        } else {
            self.remote.lock()
        }
    }

    /// Sends a request that changes nothing, and returns its reply.
    pub(crate) fn ask<T: DeserializeOwned>(&mut self, request: Request) -> anyhow::Result<T> {
        let is_quick = matches!(request, Request::Observe | Request::LastLogLine);
        let mut session = self.start(request, "")?;
        receive(
            &mut session,
            if is_quick { SHORT_TIMEOUT } else { Duration::MAX },
            &mut io::sink(),
        )
    }

    /// Sends a request that changes the machine, and returns its reply. The run must hold the lock.
    pub(crate) fn change<T: DeserializeOwned>(&mut self, request: Request) -> anyhow::Result<T> {
        receive(&mut self.start_step(request)?, Duration::MAX, &mut io::sink())
    }

    /// Sends a request for a file, and writes that to `output`.
    pub(crate) fn download(&mut self, request: Request, output: &mut dyn Write) -> anyhow::Result<()> {
        receive(&mut self.start_step(request)?, Duration::MAX, output)
    }

    /// Has the machine convert the snapshot `export` for etcd.
    pub(crate) fn convert_from(&mut self, export: &File) -> anyhow::Result<()> {
        let mut session = self.start_step(Request::ConvertFromExport)?;
        session.send(&mut SharedReader {
            file: export,
            offset: 0,
        })?;
        session.end_input();
        receive(&mut session, Duration::MAX, &mut io::sink())
    }

    /// Starts a shadow, and waits until its copy is equal to etcd's data. It holds no lock, so that it
    /// cannot delay the run after an interrupted one.
    pub(crate) fn start_shadow(&mut self) -> anyhow::Result<RunningShadow> {
        let mut session = self.start(Request::Shadow, "")?;
        receive::<()>(&mut session, Duration::MAX, &mut io::sink())?;
        Ok(RunningShadow(session))
    }

    fn start_step(&mut self, request: Request) -> anyhow::Result<Session> {
        assert!(self.remote.is_locked(), "a step needs the lock");
        self.start(request, "share_lock")
    }

    fn start(&mut self, request: Request, prologue: &str) -> anyhow::Result<Session> {
        // Temporary files are deleted with the copy, also if the agent is killed.
        let directory = &self.directory;
        let script = format!("{prologue}\nTMPDIR={directory} {directory}/kelson {AGENT_COMMAND} 9<&-");
        let mut session = self.remote.start_script(&script, "")?;
        let call = serde_json::to_string(&Call {
            options: self.options.clone(),
            request,
        })?;
        session.send(&mut (call + "\n").as_bytes())?;
        Ok(session)
    }
}

impl Drop for Agent {
    fn drop(&mut self) {
        // If this fails, the machine deletes the copy once the holder's session has ended.
        let removal = self
            .remote
            .start_script(&format!("rm -rf {}", self.directory), "");
        let _ = removal.and_then(|session| session.finish(SHORT_TIMEOUT));
    }
}

/// Reads the output of an agent up to its reply, and writes the file in it to `output`.
fn receive<T: DeserializeOwned>(
    session: &mut Session,
    silence_max: Duration,
    output: &mut dyn Write,
) -> anyhow::Result<T> {
    while let Some(line) = session.next_line(silence_max)? {
        if let Some(part) = line.strip_prefix(DATA) {
            output
                .write_all(&STANDARD.decode(part)?)
                .context("cannot write the snapshot on the workstation")?;
        } else if let Some(reply) = line.strip_prefix(REPLY) {
            return serde_json::from_str::<Result<T, String>>(reply)?.map_err(anyhow::Error::msg);
        }
    }
    bail!("the kelson binary on the host did not reply. --binary must be of the same release as this program")
}

/// Reads a file that other threads read too.
struct SharedReader<'a> {
    file: &'a File,
    offset: u64,
}

impl Read for SharedReader<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.file.read_at(buffer, self.offset)?;
        self.offset += count as u64;
        Ok(count)
    }
}
