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

use super::machine::Remote;
use super::session::Session;
use crate::cluster::desired::binary::Binary;
use crate::host_migration::protocol::{AGENT_COMMAND, Call, DATA, Options, REPLY, Request};

/// Time limit of an observation. Other requests have none, because their time grows with the data.
const SHORT_TIMEOUT: Duration = Duration::from_secs(60);

/// A machine with a copy of the binary.
pub(crate) struct Agent {
    pub remote: Remote,
    pub options: Options,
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
        remote.install_agent(binary)?;
        Ok(Self { remote, options })
    }

    /// Whether the connection to the machine has ended.
    pub(crate) fn is_lost(&mut self) -> bool {
        !self.remote.has_agent()
    }

    /// Keeps other runs off the machine, until this value is dropped.
    pub(crate) fn lock(&mut self) -> anyhow::Result<()> {
        if self.remote.is_locked() { Ok(()) } else { self.remote.lock() }
    }

    /// Sends a request that changes nothing, and returns its reply.
    pub(crate) fn ask<T: DeserializeOwned>(&mut self, request: Request) -> anyhow::Result<T> {
        let is_quick = matches!(request, Request::Observe | Request::LastLogLine);
        let mut session = self.start(request, "")?;
        receive(&mut session, if is_quick { SHORT_TIMEOUT } else { Duration::MAX }, &mut io::sink())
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
        session.send(&mut SharedReader { file: export, offset: 0 })?;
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
        let script = format!("{prologue}\nTMPDIR=$AGENT \"$AGENT/kelson\" {AGENT_COMMAND} 9<&-");
        let mut session = self.remote.start_script(&script, "")?;
        let call = serde_json::to_string(&Call { options: self.options.clone(), request })?;
        session.send(&mut (call + "\n").as_bytes())?;
        Ok(session)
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
