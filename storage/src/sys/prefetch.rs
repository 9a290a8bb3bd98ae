//! Software prefetch: a non-blocking hint that the CPU should load memory into its cache.

/// Bytes of a cache line.
const LINE_BYTES: usize = 64;

/// Has all of `value` brought into the processor's caches. Does nothing on others than x86-64 and AArch64.
#[inline]
pub(crate) fn prefetch<T: ?Sized>(value: &T) {
    let start = std::ptr::from_ref(value).cast::<u8>();
    let end = start.wrapping_add(size_of_val(value));
    let mut line = start.wrapping_sub(start.addr() % LINE_BYTES);
    while line < end {
        // SAFETY: a hint, which reads nothing and never faults; each x86-64 has it.
        #[cfg(target_arch = "x86_64")]
        unsafe {
            std::arch::x86_64::_mm_prefetch(line.cast(), std::arch::x86_64::_MM_HINT_T0);
        }
        // SAFETY: as above.
        #[cfg(target_arch = "aarch64")]
        unsafe {
            std::arch::asm!("prfm pldl1keep, [{}]", in(reg) line, options(nostack, readonly, preserves_flags));
        }
        line = line.wrapping_add(LINE_BYTES);
    }
}
