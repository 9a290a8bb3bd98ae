//! Fuzz targets: functions that take any bytes and panic when a promise is broken.
//!
//! The fuzzer is `fuzz/`, a package of its own, started with `cargo xtask fuzz TARGET`. What it found worth
//! keeping lies in `fuzz/corpus/TARGET` and runs as an ordinary test here, so that a target cannot rot and a
//! bug that was found once is looked for forever.

mod archive;
mod certificates;
mod clients;
mod commands;
mod etcd_files;
mod input;
mod peers;
mod requests;
mod snapshots;
mod store;
mod wal;
mod watch;

pub use input::Input;

/// A target.
pub struct Target {
    /// Its name, and that of its corpus.
    pub name: &'static str,
    /// What must hold for all bytes, in one line.
    pub promise: &'static str,
    /// Panics when it does not hold.
    pub run: fn(&[u8]),
}

/// All targets.
pub const TARGETS: &[Target] = &[
    Target {
        name: "wal_open",
        promise: "a log segment of any bytes is read, cut or refused, and a second start says the same",
        run: wal::open,
    },
    Target {
        name: "wal_mutate",
        promise: "of a damaged log a prefix is recovered, or none of it",
        run: wal::mutate,
    },
    Target {
        name: "snapshot_load",
        promise: "an image of any content is refused, or becomes a database that opens and closes",
        run: snapshots::load,
    },
    Target {
        name: "etcd_database",
        promise: "a corrupt etcd database is refused, or becomes a store that serves its history and can be exported",
        run: etcd_files::database,
    },
    Target {
        name: "etcd_wal",
        promise: "an etcd WAL of any content is refused, or yields entries that continue the database",
        run: etcd_files::wal,
    },
    Target {
        name: "command_codec",
        promise: "what decodes as commands encodes to the same commands",
        run: commands::round_trip,
    },
    Target { name: "peer_rpc", promise: "any bytes from a peer are messages or an error", run: peers::read },
    Target {
        name: "txn_validate",
        promise: "a transaction is refused exactly when the model refuses it, for the same reason",
        run: store::validate,
    },
    Target {
        name: "kv_differential",
        promise: "the store answers any requests as the model does, also after a restart",
        run: store::differential,
    },
    Target {
        name: "watch_hub",
        promise: "whatever happens to a watch hub in whatever order, every watcher gets all it asked for, once, in order",
        run: watch::play,
    },
    Target {
        name: "gateway_json",
        promise: "any body is refused, or becomes a request that survives the round trip through JSON",
        run: clients::gateway_json,
    },
    Target {
        name: "http2_frames",
        promise: "any bytes from an HTTP/2 client are filtered alike however they are split, and never grow",
        run: clients::http2_frames,
    },
    Target {
        name: "http2_headers",
        promise: "valid header blocks decode to the same fields after the filter, without :authority",
        run: clients::http2_headers,
    },
    Target {
        name: "certificate",
        promise: "changing a signed byte of a certificate chain never leaves it accepted",
        run: certificates::chain,
    },
    Target {
        name: "stored_row",
        promise: "a frame, dictionary or state record of any bytes decodes within its stated length, and no forgery decrypts",
        run: kelson_storage::testing::decode_stored,
    },
    Target {
        name: "archive",
        promise: "any names and any segment are read without a panic, and every range that the names offer has a route",
        run: archive::read,
    },
    Target {
        name: "kubernetes_value",
        promise: "any value is read without a panic, and no content of an object changes its version or marks it for deletion",
        run: kelson_commands::backup::kubernetes::testing::check_value,
    },
];

/// The target of this name.
pub fn target(name: &str) -> Option<&'static Target> {
    TARGETS.iter().find(|target| target.name == name)
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::TARGETS;

    #[test]
    fn the_corpus_holds_nothing_that_breaks_a_promise() {
        for target in TARGETS {
            let corpus = Path::new(env!("CARGO_MANIFEST_DIR")).join("../fuzz/corpus").join(target.name);
            let mut files: Vec<_> = std::fs::read_dir(&corpus)
                .unwrap_or_else(|error| panic!("{}: {error}", corpus.display()))
                .map(|entry| entry.unwrap().path())
                .collect();
            files.sort_unstable();
            assert!(!files.is_empty(), "{} has no corpus", target.name);
            for file in files {
                // Shown only when the test fails: the last line names the file.
                println!("{}", file.display());
                (target.run)(&std::fs::read(&file).unwrap());
            }
        }
    }
}
