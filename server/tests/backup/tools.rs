//! The programs under test and their command lines, and what they leave on disk.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::process::ExitStatusExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use kelson_launcher::{Member, command_in, copy, outcome};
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
    Some(etcd("etcdutl")).filter(|path| path.exists()).unwrap_or_else(|| etcd("etcdctl"))
}

/// The fail points of a restore and an adoption.
pub fn import_points() -> impl Iterator<Item = &'static str> {
    POINTS.iter().map(|(point, _)| *point).filter(|point| point.starts_with("import"))
}

/// Crashes `command` at each hit of each fail point of an exchange, always on the present files of the
/// stopped `member`. After each crash it calls `check` with whether the commit point had passed.
pub async fn at_each_crash(
    member: &mut Member,
    command: impl Fn(&Member) -> Command,
    mut check: impl AsyncFnMut(&mut Member, bool),
) {
    let directories: Vec<_> = member.wal_dir.iter().chain([&member.data_dir]).cloned().collect();
    for directory in &directories {
        copy(directory, &directory.with_extension("original"));
    }
    let points = POINTS.iter().map(|(point, _)| *point);
    for point in points.filter(|point| point.starts_with("exchange")) {
        for hits in 0.. {
            for directory in &directories {
                fs::remove_dir_all(directory).expect("removable");
                // An exchange only renames the member's files, so links serve as a copy.
                let mut link = command_in(Path::new("cp"), &member.scratch);
                outcome(link.arg("-al").arg(directory.with_extension("original")).arg(directory))
                    .expect("links");
            }
            let skipped = format!("{hits}*off->").repeat(hits.min(1));
            let armed = format!("{point}={skipped}panic");
            let output = command(member)
                .envs([("GOFAIL_FAILPOINTS", &*armed), ("RUST_BACKTRACE", "0")])
                .output()
                .expect("it starts");
            if output.status.success() && hits > 0 {
                break;
            }
            println!("{armed}");
            assert_eq!(output.status.signal(), Some(libc::SIGABRT), "{output:?}");
            check(member, point == "exchangeAfterCommit").await;
        }
    }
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

/// The path of everything in the directories of `member`, with the checksum of each file.
pub fn files(member: &Member) -> BTreeMap<PathBuf, Option<u32>> {
    let directories = member.wal_dir.iter().chain([&member.data_dir]);
    let below = |directory: &PathBuf| {
        let found = tree(directory).into_iter();
        Vec::from_iter(found.map(|(path, checksum)| (directory.join(path), checksum)))
    };
    directories.flat_map(below).collect()
}

/// The relative path of everything below `directory`, with the checksum of each file.
pub fn tree(directory: &Path) -> BTreeMap<PathBuf, Option<u32>> {
    let (mut found, mut pending) = (BTreeMap::new(), vec![directory.to_owned()]);
    while let Some(next) = pending.pop() {
        for path in fs::read_dir(next).expect("a directory").map(|entry| entry.expect("an entry").path()) {
            let checksum = path.is_file().then(|| crc32fast::hash(&fs::read(&path).expect("readable")));
            found.insert(path.strip_prefix(directory).expect("below it").to_owned(), checksum);
            pending.extend(checksum.is_none().then_some(path));
        }
    }
    found
}
