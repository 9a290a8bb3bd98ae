//! The programs under test and their command lines, and what they leave on disk.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use kelson_launcher::{command_in, outcome};
use kelson_storage::instrument::failpoint::POINTS;

pub fn kelson() -> PathBuf {
    crate::KELSON.into()
}

/// One of etcd's programs.
pub fn etcd(program: &str) -> PathBuf {
    let directory = std::env::var_os("KELSON_ETCD_DIR").expect("KELSON_ETCD_DIR names etcd's programs");
    Path::new(&directory).join(program)
}

/// etcd's offline tool, which is `etcdctl` in 3.4.
pub fn etcdutl() -> PathBuf {
    Some(etcd("etcdutl"))
        .filter(|path| path.exists())
        .unwrap_or_else(|| etcd("etcdctl"))
}

/// The fail points of a restore and an adoption.
pub fn import_points() -> impl Iterator<Item = &'static str> {
    POINTS
        .iter()
        .map(|(point, _)| *point)
        .filter(|point| point.starts_with("import"))
}

/// Runs `program` in `directory` with the words of `line`.
pub fn run(program: &Path, directory: &Path, line: &str) -> Result<String, String> {
    outcome(command_in(program, directory).args(line.split_whitespace()))
}

/// Runs a shell script in `directory`, which must succeed.
pub fn shell(directory: &Path, script: &str) {
    outcome(command_in(Path::new("sh"), directory).args(["-euc", script])).expect(script);
}

/// The number that follows the first `word` in `text`.
pub fn number_after(text: &str, word: &str) -> i64 {
    let rest = text.split_once(word).expect(text).1.trim_start();
    let digits = rest.split(|next: char| !next.is_ascii_digit()).next();
    digits.and_then(|digits| digits.parse().ok()).expect(text)
}

/// The relative path of everything below `directory`, with the checksum of each file.
pub fn tree(directory: &Path) -> BTreeMap<PathBuf, Option<u32>> {
    let (mut found, mut pending) = (BTreeMap::new(), vec![directory.to_owned()]);
    while let Some(next) = pending.pop() {
        for path in fs::read_dir(next)
            .expect("a directory")
            .map(|entry| entry.expect("an entry").path())
        {
            let checksum = path
                .is_file()
                .then(|| crc32fast::hash(&fs::read(&path).expect("readable")));
            found.insert(
                path.strip_prefix(directory).expect("below it").to_owned(),
                checksum,
            );
            pending.extend(checksum.is_none().then_some(path));
        }
    }
    found
}
