//! The systemd readiness notification: one datagram to the socket named by `NOTIFY_SOCKET`.

use std::ffi::OsStr;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};

use crate::base::platform::platform;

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

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use super::*;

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
