//! Finds releases by their version. The changelog's headings are the one place that maps versions to commits.

use std::path::Path;

use anyhow::{Context, Result};

/// Returns the version and commit of each release in the changelog below `root`, newest first.
pub fn all(root: &Path) -> Result<Vec<(String, String)>> {
    let changelog = std::fs::read_to_string(root.join("CHANGELOG.md")).context("CHANGELOG.md")?;
    let release = |line: &str| {
        let (version, commit) = line.strip_prefix("## ")?.strip_suffix(')')?.split_once(" (")?;
        let is_commit = commit.bytes().all(|byte| byte.is_ascii_hexdigit());
        is_commit.then(|| (version.to_owned(), commit.to_owned()))
    };
    Ok(changelog.lines().filter_map(release).collect())
}

/// Returns the commit of the release `name`, or `name` itself if it is no version.
pub fn commit_of(root: &Path, name: &str) -> Result<String> {
    let release = all(root)?.into_iter().find(|(version, _)| version == name);
    Ok(release.map_or_else(|| name.to_owned(), |(_, commit)| commit))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn versions_name_commits() {
        let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
        let versions: Vec<_> = all(&root).unwrap().into_iter().map(|(version, _)| version).collect();
        assert!(versions.ends_with(&["0.2.0".into(), "0.1.0".into()]), "{versions:?}");
        assert_eq!(commit_of(&root, "0.2.0").unwrap().len(), 7);
        assert_eq!(commit_of(&root, "HEAD~1").unwrap(), "HEAD~1");
    }
}
