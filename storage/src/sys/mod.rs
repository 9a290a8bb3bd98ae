//! CPU and scheduler facilities: hardware-accelerated [CRC-32C](self::crc32c), memory prefetching, dictionary
//! training, [budgets](budget) and helper threads for reads, and [throttling](throttle) of background threads. None of them changes a result.

pub mod budget;
pub mod crc32c;
pub(crate) mod discard;
pub(crate) mod parallel;
pub(crate) mod prefetch;
pub mod throttle;
pub(crate) mod zdict;
