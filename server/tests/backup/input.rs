//! Compressed and piped input of `kelson snapshot`.

use std::fs::{self, File};
use std::io::Write;
use std::path::{Path, PathBuf};

use kelson_launcher::{command_in, outcome};
use zip::write::SimpleFileOptions;

use crate::backup::data::state;
use crate::backup::member::{cluster, start_all};
use crate::backup::restore::saved;
use crate::backup::tools::{kelson, run, tree};

fn gzip(content: &[u8]) -> Vec<u8> {
    let mut encoder = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
    encoder.write_all(content).expect("memory");
    encoder.finish().expect("memory")
}

fn zstd(content: &[u8]) -> Vec<u8> {
    zstd::encode_all(content, 1).expect("memory")
}

/// Returns an archive as k3s writes it: deflated, with each file's size and checksum after its data.
fn zip(files: &[&[u8]]) -> Vec<u8> {
    let mut archive = zip::ZipWriter::new_stream(Vec::new());
    let options = SimpleFileOptions::default().compression_method(zip::CompressionMethod::Deflated);
    for (number, content) in files.iter().enumerate() {
        archive.start_file(format!("on-demand-{number}"), options).expect("memory");
        archive.write_all(content).expect("memory");
    }
    archive.finish().expect("memory").into_inner()
}

/// Runs `kelson snapshot` with `line` in `directory`, which is also `$TMPDIR`. The file `input` is on a pipe.
fn piped(directory: &Path, input: &str, line: &str) -> Result<String, String> {
    let mut shell = command_in(Path::new("sh"), directory);
    let script = format!("cat {input} | \"$0\" snapshot {line}");
    outcome(shell.env("TMPDIR", directory).args(["-c", &script]).arg(kelson()))
}

#[tokio::test]
async fn every_format_is_read_from_a_file_and_from_a_pipe() {
    let (scratch, mut source, expected) = saved().await;
    source.stop().await;
    let directory = scratch.path().join("files");
    fs::create_dir(&directory).unwrap();
    let plain = fs::read(scratch.path().join("s.db")).unwrap();
    let database = fs::read(source.data_dir.join("member/snap/db")).unwrap();
    let history = run(&kelson(), scratch.path(), "snapshot history s.db").unwrap();
    let (front, back) = plain.split_at(5000);
    let skippable = [0x50, 0x2a, 0x4d, 0x18, 1, 0, 0, 0, 9];
    for (name, bytes) in [
        ("plain", plain.clone()),
        ("gzip", [gzip(front), gzip(back)].concat()),
        ("zstd", zstd(&plain)),
        ("frames", [skippable.to_vec(), zstd(front), zstd(back)].concat()),
        ("zip", zip(&[&plain])),
        ("database", zstd(&database)),
    ] {
        fs::write(directory.join(name), bytes).unwrap();
        let before = tree(&directory);
        for file in [name, "-", "/dev/stdin"] {
            assert_eq!(piped(&directory, name, &format!("history {file}")).unwrap(), history, "{name}");
        }
        piped(&directory, name, &format!("restore - --data-dir ../{name}-piped")).unwrap();
        assert_eq!(tree(&directory), before, "{name}");

        let mut copy = cluster::<1>(scratch.path(), name);
        let mut restoring = copy[0].restoring(&kelson(), "- --keep-revision");
        outcome(restoring.stdin(File::open(directory.join(name)).unwrap())).unwrap();
        // The record of the newest segment is named after the member's id.
        let is_common = |name: &PathBuf| !name.to_string_lossy().contains("newest-");
        let names = |path: &Path| tree(path).into_keys().filter(is_common).collect::<Vec<_>>();
        assert_eq!(names(&copy[0].data_dir), names(&scratch.path().join("plain-piped")));
        start_all(&mut copy, &kelson(), &[]).await;
        assert_eq!(state(&copy[0]).await, expected, "{name}");
    }
}

#[tokio::test]
async fn bad_or_excessive_content_is_refused_and_leaves_nothing() {
    let (scratch, _source, _) = saved().await;
    let directory = scratch.path().join("files");
    fs::create_dir(&directory).unwrap();
    let plain = fs::read(scratch.path().join("s.db")).unwrap();
    let cut = |bytes: Vec<u8>| bytes[..bytes.len() - 5].to_vec();
    let mut changed = plain.clone();
    changed[plain.len() / 2] ^= 1;
    let padded = [&plain[..], &vec![0; 16 << 20]].concat();
    // An empty frame that requests a window of 1 GiB.
    let wide = vec![0x28, 0xb5, 0x2f, 0xfd, 0, 20 << 3, 1, 0, 0];
    for (bytes, expected) in [
        (Vec::new(), "not an etcd snapshot"),
        (gzip(&[0; 100_000]), "not an etcd snapshot"),
        (gzip(&gzip(&plain)), "not an etcd snapshot"),
        (cut(gzip(&plain)), "cannot read"),
        (cut(zstd(&plain)), "cannot read"),
        (cut(zip(&[&plain])), "cannot read"),
        (zip(&[&plain, b"notes"]), "has 2 files"),
        (zstd(&changed), "digest does not match"),
        (wide, "too much memory"),
        (gzip(&padded), "unpacks to more than 8000000 bytes"),
        (zstd(&padded), "unpacks to more than 8000000 bytes"),
        (zip(&[&padded]), "unpacks to more than 8000000 bytes"),
    ] {
        fs::write(directory.join("input"), bytes).unwrap();
        let before = tree(&directory);
        for line in ["restore input --data-dir new/data", "restore - --data-dir new/data", "status -"] {
            let error =
                piped(&directory, "input", &format!("{line} --max-unpacked-bytes 8000000")).unwrap_err();
            assert!(error.contains(expected), "{line}, {expected}: {error}");
            assert_eq!(tree(&directory), before, "{line}, {expected}");
        }
    }
}
