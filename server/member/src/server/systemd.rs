//! What a member tells systemd: that it is ready, and why it has ended.

use std::ffi::OsStr;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::os::unix::process::parent_id;

use kelson_shared::base::platform::platform;
use kelson_shared::base::signals::end_by_received_signal;

/// Says `READY=1` to the service manager that `socket` (the value of `NOTIFY_SOCKET`) leads to.
pub fn ready(socket: &OsStr) -> io::Result<()> {
    let bytes = socket.as_bytes();
    let address = match bytes.split_first() {
        // An abstract name: the system knows it by a leading zero byte, the variable by `@`.
        Some((b'@', name)) => platform().abstract_socket(name)?,
        _ => SocketAddr::from_pathname(socket)?,
    };
    UnixDatagram::unbound()?.send_to_addr(b"READY=1", &address)?;
    Ok(())
}

/// Ends a service's main process by the signal that has stopped it, as etcd does. Any other process returns.
/// Call it last, after a graceful shutdown.
///
/// systemd counts that as a clean exit too. The unit keeps a member stopped that exits with 0, which means a
/// removal. So this lets systemd restart a member that `pkill` or earlyoom has stopped.
pub fn end_by_signal_if_service() {
    let variable = |name: &str| std::env::var(name).ok();
    if is_main_process(variable, std::process::id(), parent_id()) {
        end_by_received_signal();
    }
}

/// Whether systemd has started this very process. Its children inherit the variables, and keep the status 0.
fn is_main_process(variable: impl Fn(&str) -> Option<String>, pid: u32, parent: u32) -> bool {
    match variable("SYSTEMD_EXEC_PID") {
        Some(started) => started.parse() == Ok(pid),
        // systemd sets that variable from version 248 on.
        None => parent == 1 && variable("INVOCATION_ID").is_some(),
    }
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use super::*;

    #[test]
    fn an_older_systemd_is_recognized_as_the_parent() {
        let older = |name: &str| (name == "INVOCATION_ID").then(|| "5d0e".to_owned());
        assert!(is_main_process(older, 700, 1));
        assert!(!is_main_process(older, 700, 699), "a child of a service");
        assert!(!is_main_process(|_| None, 7, 1), "a child of a container's init");
    }

    #[test]
    fn readiness_arrives_at_paths_and_abstract_names() {
        if std::env::var_os("KELSON_PORTABLE").is_some() {
            return;
        }
        let scratch = tempfile::tempdir().unwrap();
        let path = scratch.path().join("notify");
        let by_path = UnixDatagram::bind(&path).unwrap();
        ready(path.as_os_str()).unwrap();

        let name = format!("kelson-notify-{}", std::process::id());
        let by_name = UnixDatagram::bind_addr(&platform().abstract_socket(name.as_bytes()).unwrap()).unwrap();
        ready(OsStr::new(&format!("@{name}"))).unwrap();

        for socket in [by_path, by_name] {
            let mut buffer = [0; 16];
            let length = socket.recv(&mut buffer).unwrap();
            assert_eq!(&buffer[..length], b"READY=1");
        }
    }
}
