//! Progress bars on standard error. Nothing is drawn unless that is a terminal.

use indicatif::{ProgressBar, ProgressFinish, ProgressStyle};

/// Bytes between two updates of a bar. Callers report every row, and an update reads the clock.
const STEP_BYTES: u64 = 1024 * 1024;

/// Returns a function that moves a bar to the given number of `total_bytes`. The bar disappears when the function
/// is dropped.
pub(crate) fn bar(label: &'static str, total_bytes: u64) -> impl FnMut(u64) {
    let style = ProgressStyle::with_template("{msg:10} {wide_bar} {percent:>3}%  {eta:>3} left");
    let bar = ProgressBar::new(total_bytes)
        .with_style(style.expect("the template is valid"))
        .with_message(label)
        .with_finish(ProgressFinish::AndClear);
    let mut shown = 0;
    move |bytes| {
        if bytes >= shown + STEP_BYTES {
            bar.set_position(bytes);
            shown = bytes;
        }
    }
}
