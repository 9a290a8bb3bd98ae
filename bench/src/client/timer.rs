//! A timerfd-based timer that paces fixed-rate loads.
//!
//! tokio's timers round up to whole milliseconds, which is longer than a put takes. Latency is measured from
//! a request's scheduled time, so with those timers it would reflect the load generator rather than the
//! server.

use std::io;
use std::os::fd::OwnedFd;

use anyhow::Context;
use rustix::time::{
    Itimerspec, TimerfdClockId, TimerfdFlags, TimerfdTimerFlags, Timespec, timerfd_create, timerfd_settime,
};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;
use tokio::time::Instant;

/// One sleeper's timer, good to some tens of microseconds.
pub struct Timer {
    file: AsyncFd<OwnedFd>,
}

impl Timer {
    /// A timer of the runtime that this is called in; fails if the process has too many files open.
    pub fn new() -> anyhow::Result<Self> {
        let file = timerfd_create(TimerfdClockId::Monotonic, TimerfdFlags::NONBLOCK | TimerfdFlags::CLOEXEC);
        let file = file.context("no timer")?;
        // SAFETY: the descriptor is the `OwnedFd`'s own, which nobody closes or replaces before it is
        // dropped.
        let file = unsafe { AsyncFd::register_with_interest(file, Interest::READABLE) };
        Ok(Self { file: file? })
    }

    /// Sleeps until `due`, or not at all if that has passed.
    pub async fn sleep_until(&mut self, due: Instant) -> io::Result<()> {
        loop {
            let left = due.saturating_duration_since(Instant::now());
            if left.is_zero() {
                return Ok(());
            }
            let once = Itimerspec {
                it_interval: Timespec::default(),
                it_value: left.try_into().map_err(io::Error::other)?,
            };
            // What an earlier time has left is forgotten with it.
            timerfd_settime(&self.file, TimerfdTimerFlags::empty(), &once)?;
            self.file.readable().await?.clear_ready();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[tokio::test]
    async fn nobody_is_woken_early_or_twice() {
        let mut timer = Timer::new().expect("a timer");
        for micros in [0, 1, 300, 1_000, 50, 2_500] {
            let due = Instant::now() + Duration::from_micros(micros);
            timer.sleep_until(due).await.expect("it fires");
            assert!(Instant::now() >= due);
        }
    }
}
