//! Reads the lines that the user types into the terminal of `kelson dev`.
//!
//! The terminal is shared with the shell, and job control decides whose turn it is. This module reads only
//! while the process is the terminal's foreground job, so it never takes input that is meant for the shell.
//! That can change at any time: the user can press Ctrl-Z in the middle of a read, and then run `bg` or `fg`.

use std::io::{self, BufRead};
use std::mem::MaybeUninit;
use std::time::Duration;

use rustix::process::getpgrp;
use rustix::termios::tcgetpgrp;
use tokio::sync::mpsc;

/// How long to wait after a read that returned no line. A running job gets no signal when `fg` moves it to
/// the foreground, so the only way to notice is to try again.
const RETRY_INTERVAL: Duration = Duration::from_millis(200);

/// Returns whether standard input is this process's controlling terminal, and this process is in its
/// foreground.
pub(super) fn is_in_foreground() -> bool {
    tcgetpgrp(io::stdin()).is_ok_and(|foreground| foreground == getpgrp())
}

/// Starts a thread that reads standard input, and returns the channel on which its lines arrive.
///
/// If standard input is not this process's controlling terminal, nothing is read and the channel is closed.
///
/// # Errors
///
/// If the thread cannot be started.
pub(super) fn lines() -> io::Result<mpsc::Receiver<String>> {
    let (sender, receiver) = mpsc::channel(1);
    if tcgetpgrp(io::stdin()).is_ok() {
        // The thread is never joined, because a read cannot be canceled. It ends with the process.
        std::thread::Builder::new()
            .name("kelson-terminal".to_owned())
            .spawn(move || forward_lines(&sender))?;
    }
    Ok(receiver)
}

#[expect(clippy::disallowed_methods, reason = "this thread runs no runtime, and no request waits for it")]
fn forward_lines(sender: &mpsc::Sender<String>) {
    block_sigttin();
    while !sender.is_closed() {
        let mut line = Vec::new();
        let has_line =
            is_in_foreground() && matches!(io::stdin().lock().read_until(b'\n', &mut line), Ok(1..));
        if has_line {
            // This fails only if the receiver is gone, which ends the loop.
            let _ = sender.blocking_send(String::from_utf8_lossy(&line).into_owned());
        } else {
            // The process is in the background, or the user pressed Ctrl-D. Neither lasts on a terminal.
            std::thread::sleep(RETRY_INTERVAL);
        }
    }
}

/// Makes this thread's reads fail with `EIO` while the process is in the background.
///
/// By default, such a read raises SIGTTIN, which suspends the whole process and so freezes the cluster.
/// Checking before each read is not enough, because the kernel restarts a pending read after Ctrl-Z and `bg`.
fn block_sigttin() {
    let mut signals = MaybeUninit::<libc::sigset_t>::uninit();
    // SAFETY: `sigemptyset` initializes the set before the other calls read it, and the old mask may be null.
    // The calls fail only for an invalid signal or operation, and these are valid constants.
    unsafe {
        libc::sigemptyset(signals.as_mut_ptr());
        libc::sigaddset(signals.as_mut_ptr(), libc::SIGTTIN);
        libc::pthread_sigmask(libc::SIG_BLOCK, signals.as_ptr(), std::ptr::null_mut());
    }
}
