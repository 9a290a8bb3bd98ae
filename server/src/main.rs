//! The `kelson` binary: sets up what belongs to the whole process, and runs the library's command line.

/// The daemon's allocator. The thread that applies a put allocates memory that the storage thread frees, and
/// glibc's allocator makes the two threads wait for each other.
///
/// With 1,000 clients, a put takes 35 to 37 µs of CPU time with jemalloc, 41 to 48 µs with glibc's allocator,
/// and 39 to 43 µs with mimalloc. Three members together take 0.13 GiB more memory with jemalloc.
#[cfg(all(feature = "jemalloc", target_os = "linux"))]
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

fn main() -> std::process::ExitCode {
    turn_size_limits_into_errors();
    unset_empty_variables();
    #[cfg(all(target_env = "gnu", target_feature = "crt-static"))]
    resolve_names_without_modules();
    kelson_server::main()
}

/// Templates and unit files set a variable to nothing where they mean to leave it out. Libraries read some of
/// these themselves, and would take an empty endpoint, token or file name at its word.
fn unset_empty_variables() {
    const PREFIXES: [&str; 12] = [
        "AWS_",
        "AZURE_",
        "ETCD",
        "GCE_METADATA_",
        "GOFAIL_",
        "GOOGLE_",
        "IDENTITY_ENDPOINT",
        "IDENTITY_HEADER",
        "KELSON_",
        "OTEL_",
        "SSL_CERT_",
        "TMPDIR",
    ];
    for (name, value) in std::env::vars_os() {
        let is_setting = PREFIXES.iter().any(|prefix| name.as_encoded_bytes().starts_with(prefix.as_bytes()));
        if is_setting && value.is_empty() {
            // SAFETY: no other thread runs yet.
            unsafe { std::env::remove_var(name) };
        }
    }
}

/// A write beyond a limit on file sizes becomes a failed write, which has a path and a log line, instead of a
/// signal.
fn turn_size_limits_into_errors() {
    // SAFETY: ignoring a signal runs no code of ours. rustix has no stable API for signal dispositions.
    unsafe { libc::signal(libc::SIGXFSZ, libc::SIG_IGN) };
}

/// Makes a static binary resolve names by `/etc/hosts` and DNS alone, as etcd's release does. For any other
/// source in `/etc/nsswitch.conf` glibc would load a module of the host's glibc, which can crash if the
/// versions differ.
#[cfg(all(target_env = "gnu", target_feature = "crt-static"))]
fn resolve_names_without_modules() {
    use std::ffi::{c_char, c_int};
    unsafe extern "C" {
        fn __nss_configure_lookup(database: *const c_char, sources: *const c_char) -> c_int;
    }
    // SAFETY: `<nss.h>` declares the function. Both strings are static, and no other thread runs yet.
    unsafe { __nss_configure_lookup(c"hosts".as_ptr(), c"files dns".as_ptr()) };
}
