//! Progress bars on standard error. Nothing is drawn unless that is a terminal.

use std::io::{self, IsTerminal, Read, Write};
use std::time::Duration;

use indicatif::{ProgressBar, ProgressFinish, ProgressStyle};

/// Bytes between two updates of a bar. Callers report every row, and an update reads the clock.
const STEP_BYTES: u64 = 1024 * 1024;

/// Returns a function that moves a bar to the given number of `total_bytes`. The bar disappears when the
/// function is dropped.
pub fn bar(label: &'static str, total_bytes: u64) -> impl FnMut(u64) {
    let style = ProgressStyle::with_template("{msg:10} {wide_bar} {percent:>3}%  {eta:>3} left");
    let bar = ProgressBar::new(total_bytes)
        .with_style(style.expect("the template is valid"))
        .with_message(label)
        .with_finish(ProgressFinish::AndClear);
    let mut shown_bytes = 0;
    move |bytes| {
        if bytes >= shown_bytes + STEP_BYTES {
            bar.set_position(bytes);
            shown_bytes = bytes;
        }
    }
}

/// As [`bar`], for a command that prints lines meanwhile. Nothing is drawn if those go to a terminal too.
pub(crate) fn bar_beside_output(label: &'static str, total_bytes: u64) -> impl FnMut(u64) {
    let mut bar = (!io::stdout().is_terminal()).then(|| bar(label, total_bytes));
    move |bytes| bar.iter_mut().for_each(|bar| bar(bytes))
}

/// A progress callback that shows nothing.
pub(crate) fn ignore(_bytes: u64) {}

/// Shows that work of unknown size is going on, until the result is dropped.
pub fn spinner(label: &'static str) -> impl Sized {
    let spinner = ProgressBar::new_spinner().with_message(label).with_finish(ProgressFinish::AndClear);
    spinner.enable_steady_tick(Duration::from_millis(200));
    spinner
}

/// A writer or a reader that reports the bytes that have passed so far.
pub struct Counted<W, F> {
    inner: W,
    report: F,
    bytes: u64,
}

impl<W, F> Counted<W, F> {
    pub fn new(inner: W, report: F) -> Self {
        Self { inner, report, bytes: 0 }
    }
}

impl<W: Write, F: FnMut(u64)> Write for Counted<W, F> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let written = self.inner.write(bytes)?;
        self.bytes += written as u64;
        (self.report)(self.bytes);
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.inner.flush()
    }
}

impl<R: Read, F: FnMut(u64)> Read for Counted<R, F> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.inner.read(buffer)?;
        self.bytes += count as u64;
        (self.report)(self.bytes);
        Ok(count)
    }
}
