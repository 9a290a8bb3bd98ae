//! The cluster directories that `kelson init` of earlier releases wrote. `record.sh` recorded them.

use std::path::Path;

use kelson_launcher::{command_in, outcome};

use crate::KELSON;
use crate::released::fixtures::Fixtures;

#[test]
fn the_cluster_directory_of_each_release_keeps_its_authorities_and_takes_changes() {
    for release in ["0.7.0", "0.8.0", "0.9.0", "0.10.0"] {
        let fixtures = Fixtures::unpack_release(release, "workstation");
        let directory = fixtures.path("workstation");
        let run = |line: &str| {
            let printed = outcome(command_in(Path::new(KELSON), &directory).args(line.split(' ')));
            printed.unwrap_or_else(|error| panic!("{release}: {line}: {error}"))
        };
        let read = |name: &str| std::fs::read(directory.join("c").join(name)).expect(name);
        let kept = || ["peer-ca.key", "client-ca.key", "m1/peer-ca.crt", "m1/data.keys"].map(read);
        let (before, certificate) = (kept(), read("m1/server.crt"));

        run("certs renew c");
        assert_ne!(read("m1/server.crt"), certificate, "{release}");
        run("certs member c m4=10.0.0.4");
        assert_eq!(read("m4/data.keys"), read("m1/data.keys"), "{release}");
        let list = run("certs list c");
        for name in ["m1/peer.crt", "m3/server.crt", "m4/server.crt", "app.crt"] {
            assert!(list.contains(name), "{release}: {list}");
        }
        run("certs revoke c app");
        assert!(!read("m1/client-ca.crl").is_empty(), "{release}");
        assert_eq!(kept(), before, "{release}");
    }
}
