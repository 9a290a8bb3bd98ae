//! [`Trainer`]: samples the rows that are written, and chooses another dictionary when that beats the active
//! one. It prefers a dictionary that the database already has, because each stays as long as a row needs it.
//!
//! Attempts become rarer as more is written, and end early if the samples do not even compress together. So
//! data that no dictionary helps costs little. An attempt comes sooner if the compression ratio falls by a
//! fifth.
//!
//! Without the early end, training on random values takes 13% of the CPU time of small puts.

use std::collections::BTreeMap;
use std::sync::OnceLock;

use zstd::zstd_safe::{CCtx, CDict};

use super::pack::{compress, off_thread};
use super::{DICTIONARY_BYTES_MAX, LEVEL};
use crate::encoding::COMPRESSED_BYTES_MIN;
use crate::sys::zdict;
use crate::tables::NewRow;

/// Bytes of samples that one attempt uses. In tests, a few rows suffice.
const SAMPLES_BYTES: usize = if cfg!(test) { 64 * 1024 } else { 2 * 1024 * 1024 };

/// Most bytes that are sampled of one row.
const SAMPLE_BYTES_MAX: usize = SAMPLES_BYTES / 64;

/// Bytes of samples that must compress together before a dictionary is trained. They hold several
/// dictionaries' worth, so what is not repeated within them would not be found in one either.
const PROBE_BYTES: usize = SAMPLES_BYTES / 4;

/// Bytes of rows over which the compression ratio is measured.
const WINDOW_BYTES: u64 = 2 * SAMPLES_BYTES as u64;

/// Bytes of rows between the first two attempts, and the most between any two.
const INTERVAL_BYTES_MIN: u64 = 2 * WINDOW_BYTES;
const INTERVAL_BYTES_MAX: u64 = 1024 * 1024 * 1024;

/// The dictionaries that a database has.
#[derive(Clone, Copy)]
pub(super) struct Dictionaries<'a> {
    /// The content of each, by its number.
    pub contents: &'a BTreeMap<u8, Vec<u8>>,
    /// The number of the active one; 0 for none.
    pub active: u8,
    /// Whether the database may get another one.
    pub has_room: bool,
}

/// The dictionary that should replace the active one.
pub(super) enum Choice {
    /// The database's dictionary with this number.
    Existing(u8),
    /// A new dictionary with this content.
    New(Vec<u8>),
}

/// The samples and the schedule of training.
pub(super) struct Trainer {
    /// The samples so far, concatenated.
    samples: Vec<u8>,
    lengths: Vec<usize>,
    /// Bytes of rows since the last attempt.
    since_attempt: u64,
    /// The value of `since_attempt` at which sampling starts.
    interval: u64,
    /// The plain and the stored bytes of the current window.
    window: (u64, u64),
    /// The fewest stored bytes per 1,000 plain ones in a window since the last attempt.
    best_permille: u64,
}

impl Trainer {
    /// Returns a trainer that starts to sample at once, unless the file has a dictionary.
    pub(super) fn new(has_dictionary: bool) -> Self {
        Self::after(if has_dictionary { INTERVAL_BYTES_MIN } else { 0 })
    }

    fn after(interval: u64) -> Self {
        Self {
            samples: Vec::new(),
            lengths: Vec::new(),
            since_attempt: 0,
            interval,
            window: (0, 0),
            best_permille: 1000,
        }
    }

    /// Samples `rows` if an attempt is due. Returns a dictionary if the samples are complete and it beats the
    /// active one.
    pub(super) fn offer(&mut self, rows: &[NewRow], dictionaries: Dictionaries<'_>) -> Option<Choice> {
        if self.since_attempt < self.interval {
            return None;
        }
        for (_, row) in rows.iter().filter(|(_, row)| row.kv.len() >= COMPRESSED_BYTES_MIN) {
            let sample = &row.kv[..row.kv.len().min(SAMPLE_BYTES_MAX)];
            self.samples.reserve_exact(SAMPLES_BYTES - self.samples.len());
            self.samples.extend_from_slice(sample);
            self.lengths.push(sample.len());
            if self.samples.len() + SAMPLE_BYTES_MAX > SAMPLES_BYTES {
                let result = OnceLock::new();
                off_thread(1, || drop(result.set(self.attempt(dictionaries))));
                let interval = self.since_attempt.max(self.interval) * 2;
                *self = Self::after(interval.clamp(INTERVAL_BYTES_MIN, INTERVAL_BYTES_MAX));
                return result.into_inner().flatten();
            }
        }
        None
    }

    /// Records that `plain` bytes of rows were stored in `stored` bytes.
    pub(super) fn record(&mut self, plain: u64, stored: u64) {
        self.since_attempt += plain;
        self.window = (self.window.0 + plain, self.window.1 + stored);
        if self.window.0 < WINDOW_BYTES {
            return;
        }
        let (plain, stored) = std::mem::take(&mut self.window);
        let permille = stored * 1000 / plain;
        self.best_permille = self.best_permille.min(permille);
        if permille * 4 > self.best_permille * 5 {
            self.interval /= 2;
        }
    }

    /// Whether the newest samples compress when they are concatenated. That costs a small part of a training.
    fn is_promising(&self) -> bool {
        let probed = &self.samples[self.samples.len().saturating_sub(PROBE_BYTES)..];
        compress(&mut CCtx::create(), None, probed, &mut Vec::new()).is_some()
    }

    /// Compares the dictionaries on the last 25% of the samples, and trains a new one on the others if there
    /// is room. A new dictionary must save 10% against the best existing one, and an existing one 10% against
    /// the active one.
    fn attempt(&self, dictionaries: Dictionaries<'_>) -> Option<Choice> {
        if !self.is_promising() {
            return None;
        }
        let (trained, held_out) = self.lengths.split_at(self.lengths.len() * 3 / 4);
        let (samples, tests) = self.samples.split_at(trained.iter().sum());
        let (mut context, mut frame) = (CCtx::create(), Vec::new());
        let mut stored_bytes = |content: Option<&Vec<u8>>| {
            let dictionary = content.and_then(|content| CDict::try_create(content, LEVEL));
            let mut rest = tests;
            let sizes = held_out.iter().map(|length| {
                let sample = rest.split_off(..*length).expect("every length has its sample");
                compress(&mut context, dictionary.as_ref(), sample, &mut frame)
                    .map_or(*length, |()| frame.len())
            });
            sizes.sum::<usize>()
        };
        let beats = |bytes: usize, other: usize| bytes * 10 <= other * 9;
        let Dictionaries { contents, active, has_room } = dictionaries;
        let active_bytes = stored_bytes(contents.get(&active));
        let others = contents.iter().filter(|(number, _)| **number != active);
        let others = others.map(|(number, content)| (stored_bytes(Some(content)), *number));
        let (best_bytes, best) = others.fold((active_bytes, active), Ord::min);
        if has_room
            && let Some(content) =
                zdict::train(samples, trained, DICTIONARY_BYTES_MAX.min(samples.len() / 8), LEVEL)
            && beats(stored_bytes(Some(&content)), best_bytes)
        {
            return Some(Choice::New(content));
        }
        (best != active && beats(best_bytes, active_bytes)).then_some(Choice::Existing(best))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::Random;

    #[test]
    fn random_samples_are_promising_only_if_they_repeat_each_other() {
        for (distinct_rows, expected) in [(256, false), (4, true)] {
            let mut trainer = Trainer::new(false);
            for row in 0..256 {
                let mut random = Random::new((row % distinct_rows) << 20);
                trainer.samples.extend((0..256).map(|_| random.below(256) as u8));
            }
            assert_eq!(trainer.is_promising(), expected);
        }
    }
}
