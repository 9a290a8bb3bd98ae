//! Tells a user who presses Ctrl-C during the outage how to end that outage.

use std::sync::mpsc::sync_channel;
use std::sync::{Mutex, Once};

use kelson_commands::common::output::say;
use kelson_shared::base::key_text::printable;
use kelson_shared::base::runtime::Runtime;
use kelson_shared::base::signals::{Signals, end_by_received_signal};

/// The lines to print. Signal handlers belong to the process, so this does too.
static ADVICE: Mutex<Vec<String>> = Mutex::new(Vec::new());

/// From now on, SIGINT and SIGTERM print `lines` before they end the process.
pub(super) fn advise(lines: Vec<String>) {
    static LISTENER: Once = Once::new();
    if let Ok(mut advice) = ADVICE.lock() {
        *advice = lines;
    }
    LISTENER.call_once(|| {
        // Nothing is sent on this channel. The thread disconnects it once it handles the signals.
        let (sender, readiness) = sync_channel::<()>(0);
        // Without the thread, a signal only ends the process without advice.
        let _ = std::thread::Builder::new().spawn(move || {
            Runtime::new().ok()?.block_on(async {
                let mut signals = Signals::listen().ok()?;
                drop(sender);
                signals.next().await;
                for line in ADVICE.lock().iter().flat_map(|lines| lines.iter()) {
                    say(&format!("kelson cluster: {}\n", printable(line)));
                }
                end_by_received_signal();
                Some(())
            })
        });
        let _ = readiness.recv();
    });
}
