//! Round trips and corruption. Leaves and branches are tiny in tests, so small inputs make deep trees.

use std::collections::BTreeMap;
use std::io::Write;
use std::path::Path;

use super::*;
use crate::disk::Disk;
use crate::error::Fault;
use crate::testing::{FaultyDisk, Random};

type Content = BTreeMap<Vec<u8>, BTreeMap<Vec<u8>, Vec<u8>>>;

const PAGE: usize = 4096;

fn fill(mut writer: Writer<impl Write>, content: &Content) -> Layout {
    for (name, pairs) in content {
        for (key, value) in pairs {
            writer.put(key, value).unwrap();
        }
        writer.end_bucket(name).unwrap();
    }
    writer.finish().unwrap()
}

fn write(content: &Content) -> Vec<u8> {
    let layout = fill(Writer::measure(), content);
    let mut file = Vec::new();
    fill(Writer::new(&mut file, layout).unwrap(), content);
    assert_eq!(file.len() as u64, layout.bytes());
    file
}

fn read(bytes: &[u8]) -> Result<Content, Fault> {
    let (disk, path) = (FaultyDisk::new(), Path::new("/d/db"));
    disk.create_directory(Path::new("/d")).unwrap();
    let file = disk.open(path, true).unwrap();
    file.write_all_at(bytes, 0).unwrap();
    let reader = Reader::open(file, path)?;
    let mut content = Content::new();
    for bucket in reader.buckets()? {
        let pairs = content.entry(bucket.name().to_vec()).or_default();
        let mut cursor = reader.cursor(&bucket);
        while let Some((key, value)) = cursor.next_pair()? {
            pairs.insert(key.to_vec(), value.to_vec());
        }
    }
    Ok(content)
}

fn random_bytes(random: &mut Random, length_max: u64) -> Vec<u8> {
    (0..=random.below(length_max)).map(|_| random.number() as u8).collect()
}

/// One bucket with `leaves` leaves of one pair each.
fn with_leaves(leaves: u8) -> Content {
    let pairs = (0..leaves).map(|key| (vec![key], vec![key; 200]));
    Content::from([(b"b".to_vec(), pairs.collect())])
}

/// The offsets of the branches, in a file whose nodes all have one page.
fn branches(file: &[u8]) -> impl Iterator<Item = usize> {
    (0..file.len()).step_by(PAGE).filter(|at| u16::from(file[at + 8]) == BRANCH_NODE)
}

#[test]
fn random_content_reads_back() {
    for seed in 0..60 {
        let mut random = Random::new(seed);
        let mut content = Content::new();
        for _ in 0..random.below(12) {
            let pairs = content.entry(random_bytes(&mut random, 40)).or_default();
            for _ in 0..random.below(80).saturating_sub(10) {
                let length_max = if random.chance(1, 20) { 10_000 } else { 100 };
                let value = random_bytes(&mut random, length_max).split_off(1);
                pairs.insert(random_bytes(&mut random, 20), value);
            }
        }
        assert_eq!(read(&write(&content)).unwrap(), content, "seed {seed}");
    }
}

#[test]
fn every_branch_has_two_children() {
    for leaves in 2..60 {
        let file = write(&with_leaves(leaves));
        assert_eq!(branches(&file).map(|at| file[at + 10]).min().map(|count| count >= 2), Some(true));
        assert_eq!(read(&file).unwrap(), with_leaves(leaves));
    }
}

#[test]
fn content_that_differs_from_the_measured_one_is_an_error() {
    let layout = fill(Writer::measure(), &with_leaves(3));
    assert!(Writer::new(Vec::new(), layout).unwrap().finish().is_err());
}

#[test]
fn one_valid_meta_page_suffices() {
    for page in [0, PAGE] {
        let mut file = write(&with_leaves(3));
        file[page + 40] ^= 1;
        assert_eq!(read(&file).unwrap(), with_leaves(3));
    }
}

#[test]
fn corruption_is_named() {
    let sound = write(&with_leaves(3));
    let branch = branches(&sound).next().unwrap();
    let (first_child, leaf) = (branch + 24, 2 * PAGE);
    let cases: [(&[(usize, u8)], &str); 9] = [
        (&[(40, 9), (PAGE + 40, 9)], "neither meta page"),
        (&[(16, 0), (PAGE + 16, 0)], "no bbolt header"),
        (&[(first_child, 99)], "page 99 does not exist"),
        (&[(first_child, (branch / PAGE) as u8)], "referenced twice"),
        (&[(first_child, 3), (first_child + 16, 2)], "out of order"),
        (&[(leaf, 7)], "invalid header"),
        (&[(leaf + 14, 1)], "invalid header"),
        (&[(leaf + 10, 0)], "not a valid branch or leaf"),
        (&[(leaf + 30, 1)], "outside its page"),
    ];
    for (changes, expected) in cases {
        let mut file = sound.clone();
        for (at, byte) in changes {
            file[*at] = *byte;
        }
        let error = read(&file).unwrap_err().to_string();
        assert!(error.contains(expected), "{changes:?}: {error}");
    }
    let error = read(&sound[..sound.len() - 1]).unwrap_err().to_string();
    assert!(error.contains("truncated"), "{error}");
}
