//! [`MacOs`]: the portable behavior, and a lower priority for single threads.
//!
//! Durability needs nothing here: on macOS the standard library's `sync_data` and `sync_all` use
//! `F_FULLFSYNC` (fcntl(2)).
//!
//! No holes are punched, so the database file shrinks only when its end is free or it is rewritten.

use super::Platform;

/// A platform for development.
pub(super) struct MacOs;

impl Platform for MacOs {
    fn lower_thread_priority(&self) {
        // SAFETY: the call takes no pointers, and affects only the calling thread (`<pthread/qos.h>`). If it
        // fails, the work is only less polite.
        unsafe { libc::pthread_set_qos_class_self_np(libc::qos_class_t::QOS_CLASS_UTILITY, 0) };
    }
}
