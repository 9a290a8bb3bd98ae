//! [`Receipt`]: keeps a follower from resending large commands that are still in transit to the leader. It
//! performs no I/O.
//!
//! The leader does not acknowledge forwarded commands, and on a slow link they can wait in the kernel's
//! buffers for seconds. Resending them would only congest the link further. So the follower first asks for a
//! *receipt*: it sends a read index request behind the commands. The leader reads a connection in order, so
//! its response proves that the commands have arrived. If they still make no progress after that, the leader
//! has dropped them, and they are resent. This works with leaders of every release.

use std::ops::Range;

/// The token of the read index request that asks for a receipt. No round of reads uses it.
pub(super) const RECEIPT_TOKEN: u64 = u64::MAX;

/// Pending commands up to this total size, in bytes, are resent without a receipt. Such copies take at most
/// 130 kbit/s, and waiting for a receipt would delay the recovery from a real loss by a second.
const CHEAP_COPY_BYTES_MAX: usize = 16 * 1024;

/// The state of the receipt on one forwarding connection. The number in a variant is the first sequence
/// number that the receipt does not cover.
#[derive(Clone, Copy, Default)]
pub(super) enum Receipt {
    #[default]
    None,
    Requested(u64),
    Received(u64),
}

/// What to do about commands that make no progress.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Remedy {
    Resend,
    RequestReceipt,
    Wait,
}

impl Receipt {
    /// Decides what to do about pending commands that make no progress. `sent` has the sequence numbers that
    /// were sent, and `bytes` is the total size of the pending commands.
    pub(super) fn remedy(&mut self, sent: Range<u64>, bytes: usize) -> Remedy {
        match *self {
            _ if bytes <= CHEAP_COPY_BYTES_MAX => Remedy::Resend,
            Self::Requested(_) => Remedy::Wait,
            Self::Received(end) if sent.start < end => {
                // The oldest pending command has arrived, and still has no outcome. The copies that are sent
                // now will need a receipt of their own.
                *self = Self::None;
                Remedy::Resend
            }
            Self::None | Self::Received(_) => {
                *self = Self::Requested(sent.end);
                Remedy::RequestReceipt
            }
        }
    }

    /// Records the response to the request with [`RECEIPT_TOKEN`].
    pub(super) fn received(&mut self) {
        if let Self::Requested(end) = *self {
            *self = Self::Received(end);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LARGE: usize = CHEAP_COPY_BYTES_MAX + 1;

    #[test]
    fn large_commands_are_resent_once_for_each_copy_that_has_arrived() {
        let mut receipt = Receipt::default();
        for _ in 0..2 {
            assert_eq!(receipt.remedy(1..3, LARGE), Remedy::RequestReceipt);
            assert_eq!(receipt.remedy(1..3, LARGE), Remedy::Wait);
            receipt.received();
            assert_eq!(receipt.remedy(1..3, LARGE), Remedy::Resend);
        }
    }

    #[test]
    fn a_receipt_does_not_cover_later_commands() {
        let mut receipt = Receipt::default();
        receipt.remedy(1..3, LARGE);
        receipt.received();
        assert_eq!(receipt.remedy(3..4, LARGE), Remedy::RequestReceipt);
    }

    #[test]
    fn small_commands_need_no_receipt() {
        assert_eq!(Receipt::default().remedy(1..3, LARGE - 1), Remedy::Resend);
    }
}
