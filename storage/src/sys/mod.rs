//! CPU and scheduler facilities: hardware-accelerated [CRC-32C](self::crc32c), memory prefetching, dictionary
//! training, [budgets](budget) and helper threads for reads, and the [threads](pass_thread) and the
//! [throttling](throttle) of background work. None of them changes a result.

pub mod budget;
pub mod crc32c;
pub(crate) mod discard;
pub mod parallel;
pub mod pass_thread;
pub(crate) mod prefetch;
pub mod throttle;
pub(crate) mod zdict;
