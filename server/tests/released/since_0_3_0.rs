//! The fixtures of each release since 0.3.0, in each encoding and with an archive: their tests, and the
//! workload that wrote them.

use std::path::{Path, PathBuf};
use std::time::Duration;

use kelson_launcher::command;
use kelson_proto::etcdserverpb::LeaseGrantRequest;

use crate::KELSON;
use crate::released::fixtures::Fixtures;
use crate::released::member::Running;
use crate::released::report::{report, revision_in};
use crate::released::{archive, assert_same};

const RELEASE_0_3_0: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/released/0.3.0/data.tar.gz");
pub const RELEASE_0_4_0: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/released/0.4.0/data.tar.gz");

const LEASE: LeaseGrantRequest = LeaseGrantRequest { id: 7, ttl: 1 << 30 };

/// The directories, and the flags of each.
const DIRECTORIES: [(&str, &[&str]); 3] = [
    ("plain", &["--compression=false"]),
    ("compressed", &[]),
    ("encrypted", &["--encryption-key-command=echo AQEBAQEBAQEBAQEBAQEBAQEBAQEBAQEBAQEBAQEBAQE="]),
];

#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow: run cargo test-all")]
async fn a_directory_of_0_3_0_in_each_encoding_opens_whole_and_takes_writes() {
    open_and_write(&Fixtures::unpack_from(RELEASE_0_3_0)).await;
}

#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow: run cargo test-all")]
async fn a_directory_of_0_4_0_in_each_encoding_opens_whole_and_takes_writes() {
    open_and_write(&Fixtures::unpack_from(RELEASE_0_4_0)).await;
}

async fn open_and_write(fixtures: &Fixtures) {
    for (name, flags) in DIRECTORIES {
        let data_dir = fixtures.path(name);
        let expected =
            std::fs::read_to_string(data_dir.with_extension("txt")).expect("the report of the fixture");
        let member = Running::start_with(KELSON, &data_dir, flags).await;
        assert!(member.used_index_file(), "{name}");
        assert_same(&report(&member).await, &expected);
        let revision = member.put("new", "written", LEASE.id).await;
        assert_eq!(revision as u64, revision_in(&expected) + 1);
        let changed = report(&member).await;
        member.kill();
        let member = Running::start_with(KELSON, &data_dir, flags).await;
        assert_same(&report(&member).await, &changed);
    }
}

#[test]
fn the_archive_of_each_release_is_listed_verified_and_exported() {
    for release in [RELEASE_0_3_0, RELEASE_0_4_0] {
        let fixtures = Fixtures::unpack_from(release);
        let expected = std::fs::read_to_string(fixtures.path("archive.txt")).unwrap();
        let found = archive::read(KELSON, &fixtures.path(""), &[]);
        assert_same(&without_export_sizes(&found), &without_export_sizes(&expected));
    }
}

/// Removes the size of each export, which depends on how a release fills bbolt's pages.
fn without_export_sizes(report: &str) -> String {
    let cut = |line: &str| {
        let is_about_export = line.starts_with("exported ") || line.contains(" kB, ");
        let is_size = |field: &str| is_about_export && (field.ends_with(" bytes)") || field.ends_with(" kB"));
        let fields: Vec<_> = line.split(", ").filter(|field| !is_size(field)).collect();
        fields.join(", ") + "\n"
    };
    report.lines().map(cut).collect()
}

/// Returns 12 KB of text that differs a little from number to number.
pub fn value(number: u64) -> String {
    let line = |line: u64| {
        let hash = line.wrapping_mul(0x9e37_79b9_7f4a_7c15);
        format!("{hash:x}: {}\n", number.is_multiple_of(line))
    };
    (1..600).map(line).collect()
}

/// Restores `source` to `data_dir`, which writes an index file however few the rows are.
pub fn restore(binary: &str, source: &Path, data_dir: &Path, flags: &[&str]) {
    let mut restore = command(binary);
    restore.args(["snapshot", "restore"]).arg(source).arg("--data-dir").arg(data_dir);
    // Earlier releases keep the revision by default, and lack the flag.
    restore.args((binary == crate::KELSON).then_some("--keep-revision"));
    assert!(restore.args(flags).status().expect("the binary starts").success());
}

#[tokio::test]
#[ignore = "writes fixtures; see README.md"]
async fn write_fixtures() {
    let binary = std::env::var("KELSON_RELEASED_BIN").expect("the released binary");
    let output = PathBuf::from(std::env::var("KELSON_FIXTURES_DIR").expect("an empty directory"));
    let source = output.join("source");
    let member = Running::start(&binary, &source).await;
    member.lease().lease_grant(LEASE).await.unwrap();
    member.put("leased", "", LEASE.id).await;
    // Enough to train a dictionary.
    for number in 0..170 {
        member.put("object", value(number), 0).await;
    }
    member.compact(2).await;
    member.stop().await;

    let url = format!("--archive-url=file://{}/archive", output.display());
    for (name, flags) in DIRECTORIES {
        let (data_dir, archives) = (output.join(name), name == "compressed");
        restore(&binary, &source, &data_dir, flags);
        let flags: Vec<&str> = flags.iter().copied().chain(archives.then_some(url.as_str())).collect();
        let member = Running::start_with(&binary, &data_dir, &flags).await;
        if archives {
            member.process.logs("archived a base").await;
            member.put("archived", value(1), LEASE.id).await;
        }
        tokio::time::sleep(Duration::from_secs(if archives { 12 } else { 1 })).await;
        member.put("in the log", value(0), 0).await;
        std::fs::write(data_dir.with_extension("txt"), report(&member).await).unwrap();
        member.kill();
    }
    std::fs::write(output.join("archive.txt"), archive::read(&binary, &output, &[])).unwrap();
}
