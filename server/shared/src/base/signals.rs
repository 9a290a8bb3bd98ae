//! SIGTERM and SIGINT, which start a graceful shutdown. No other signal has a handler.

use std::io;
use std::sync::OnceLock;

use tokio::signal::unix::{Signal, SignalKind, signal};

/// The first signal that has asked this process to stop.
static RECEIVED: OnceLock<libc::c_int> = OnceLock::new();

/// SIGTERM and SIGINT, from now on.
pub struct Signals {
    terminate: Signal,
    interrupt: Signal,
}

impl Signals {
    /// Takes over both signals. Needs a runtime.
    pub fn listen() -> io::Result<Self> {
        Ok(Self { terminate: signal(SignalKind::terminate())?, interrupt: signal(SignalKind::interrupt())? })
    }

    /// The name of the next signal, as Go prints it.
    pub async fn next(&mut self) -> &'static str {
        let (number, name) = tokio::select! {
            _ = self.terminate.recv() => (libc::SIGTERM, "terminated"),
            _ = self.interrupt.recv() => (libc::SIGINT, "interrupt"),
        };
        RECEIVED.get_or_init(|| number);
        name
    }
}

/// Has [`end_by_received_signal`] end the process as if SIGTERM had stopped it.
pub fn assume_termination() {
    RECEIVED.get_or_init(|| libc::SIGTERM);
}

/// Ends the process by the signal that has asked it to stop. Returns if there was none.
pub fn end_by_received_signal() {
    if let Some(&number) = RECEIVED.get() {
        // SAFETY: neither call takes a pointer, and the default action runs no code of ours.
        unsafe {
            libc::signal(number, libc::SIG_DFL);
            libc::raise(number);
        }
    }
}
