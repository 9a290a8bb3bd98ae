//! Values that neither a compressor nor a dictionary can shrink, so that no server gains from a benchmark's repetition.

use std::cell::RefCell;

use rand::rngs::SmallRng;
use rand::{RngCore, SeedableRng};

thread_local! {
    static RANDOM: RefCell<SmallRng> = RefCell::new(SmallRng::from_os_rng());
}

/// Returns `length` random bytes, different ones at each call.
pub fn random(length: usize) -> Vec<u8> {
    let mut value = vec![0; length];
    RANDOM.with_borrow_mut(|random| random.fill_bytes(&mut value));
    value
}
