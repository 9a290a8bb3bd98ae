//! Process metrics, under the names that Prometheus client libraries use. A value that the operating
//! system does not report is omitted.

use kelson_shared::base::descriptors;
use kelson_shared::base::metrics_text::Text;
use kelson_shared::base::platform::platform;

/// Writes them.
pub(crate) fn write(text: &mut Text) {
    if let Some(usage) = platform().process_usage(None) {
        text.gauge("process_resident_memory_bytes", "Resident memory.", usage.resident_bytes);
        text.gauge("process_virtual_memory_bytes", "Virtual memory.", usage.virtual_bytes);
        text.counter("process_cpu_seconds_total", "User and system CPU time.", usage.cpu_seconds);
        if let Some(seconds) = usage.start_time_seconds {
            text.gauge("process_start_time_seconds", "Start of the process since the Unix epoch.", seconds);
        }
    }
    if let Some(open) = std::fs::read_dir(platform().descriptor_directory()).ok().map(Iterator::count) {
        text.gauge("process_open_fds", "Open file descriptors.", open);
        text.gauge("os_fd_used", "Open file descriptors.", open);
    }
    if let Some(limit) = descriptors::soft_limit() {
        text.gauge("process_max_fds", "Most open file descriptors.", limit);
        text.gauge("os_fd_limit", "Most open file descriptors.", limit);
    }
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use super::*;

    #[test]
    fn this_process_has_memory_and_descriptors() {
        let mut text = Text::default();
        write(&mut text);
        let text = text.finish();
        let value = |name: &str| {
            let line = text.lines().find_map(|line| line.strip_prefix(name)).expect(name);
            line.trim().parse::<f64>().expect("a number")
        };
        assert!(value("os_fd_used ") >= 3.0);
        assert!(value("process_max_fds ") >= value("os_fd_used "));
        if std::env::var_os("KELSON_PORTABLE").is_none() {
            assert!(value("process_resident_memory_bytes ") > 1_000_000.0);
            assert!(value("process_start_time_seconds ") > 1_600_000_000.0);
        }
    }
}
