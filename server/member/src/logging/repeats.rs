//! [`Repeats`]: limits the rate of lines that are equal except for their time.

use std::time::Duration;

use parking_lot::Mutex;

/// Equal lines that are written in one window.
const LINES_PER_WINDOW: u64 = 5;

/// The length of a window, from its first line.
const WINDOW: Duration = Duration::from_secs(30);

/// Distinct lines that are tracked. A new one replaces the one with the same slot, which then starts over.
const SLOTS: usize = 1024;

/// The recent lines, by hash.
pub(super) struct Repeats(Mutex<Vec<Slot>>);

#[derive(Clone, Copy, Default)]
struct Slot {
    hash: u64,
    began: Duration,
    lines: u64,
}

impl Default for Repeats {
    fn default() -> Self {
        Self(Mutex::new(vec![Slot::default(); SLOTS]))
    }
}

impl Repeats {
    /// Counts a line. Returns `None` if it is to be left out, and otherwise how many equal lines were left
    /// out before it.
    pub(crate) fn admit(&self, hash: u64, now: Duration) -> Option<u64> {
        let slot = &mut self.0.lock()[(hash % SLOTS as u64) as usize];
        if slot.hash == hash && now.abs_diff(slot.began) < WINDOW {
            slot.lines += 1;
            return (slot.lines <= LINES_PER_WINDOW).then_some(0);
        }
        let (began, lines) = (now, 1);
        let before = std::mem::replace(slot, Slot { hash, began, lines });
        Some(if before.hash == hash { before.lines.saturating_sub(LINES_PER_WINDOW) } else { 0 })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_line_of_the_next_window_counts_those_left_out() {
        let repeats = Repeats::default();
        let at = |millis| Duration::from_secs(1000) + Duration::from_millis(millis);
        let written: Vec<_> = (0..886).filter_map(|line| repeats.admit(7, at(line * 55))).collect();
        assert_eq!(written, [0, 0, 0, 0, 0, 541, 0, 0, 0, 0]);
        assert_eq!(repeats.admit(8, at(49_000)), Some(0));
    }
}
