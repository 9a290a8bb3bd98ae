//! Records the commit that is being built as `KELSON_COMMIT`, and the kind of build as `KELSON_BUILD`, for
//! `kelson version`. It also checks the manual's address in `KELSON_MANUAL_URL`.
//!
//! Only a release build asks git. In the other profiles, each commit would recompile the server and all of
//! its tests.

use std::path::Path;
use std::process::Command;
use std::{env, fs};

fn main() {
    // A build without the repository, such as one in a container, can set the variable itself.
    println!("cargo:rerun-if-env-changed=KELSON_COMMIT");
    let given = env::var("KELSON_COMMIT").ok().filter(|commit| !commit.is_empty());
    let mut commit = given.or_else(packaged_commit);
    // `PROFILE` is "release" for that profile and for those that inherit from it.
    let profile = env::var("PROFILE").unwrap_or_default();
    let is_for_installation = profile == "release";
    let is_profile_guided =
        env::var("CARGO_ENCODED_RUSTFLAGS").is_ok_and(|flags| flags.contains("profile-use="));
    let build = match (is_for_installation, is_profile_guided) {
        (false, _) => "unoptimized",
        (true, false) => "release",
        (true, true) => "tuned",
    };
    println!("cargo:rustc-env=KELSON_BUILD={build} build");
    if commit.is_none() && is_for_installation {
        commit = checked_out_commit();
    }
    println!("cargo:rustc-env=KELSON_COMMIT={}", commit.as_deref().unwrap_or("unknown"));
    println!("cargo:rustc-env=KELSON_MANUAL_URL={}", manual_url());
}

/// The URL of the directory that holds `docs/`, with a slash at its end; empty if the build is given none.
fn manual_url() -> String {
    println!("cargo:rerun-if-env-changed=KELSON_MANUAL_URL");
    let url = env::var("KELSON_MANUAL_URL").unwrap_or_default();
    if url.is_empty() {
        return url;
    }
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-._~:/@%+".contains(&byte);
    assert!(
        (url.starts_with("https://") || url.starts_with("http://")) && url.bytes().all(is_plain),
        "KELSON_MANUAL_URL must be an http or https URL without a query or a fragment"
    );
    format!("{}/", url.trim_end_matches('/'))
}

/// The commit that `cargo package` has recorded in the crate's archive.
fn packaged_commit() -> Option<String> {
    let info = fs::read_to_string(".cargo_vcs_info.json").ok()?;
    let mut strings = info.split('"').skip_while(|text| *text != "sha1");
    strings.nth(2).map(str::to_owned)
}

/// The commit of the work tree. Tells cargo to run this script again when it changes.
fn checked_out_commit() -> Option<String> {
    // An unpacked source archive may lie in an unrelated repository.
    git(&["ls-files", "--error-unmatch", "build.rs"])?;
    let branch = git(&["symbolic-ref", "--quiet", "HEAD"]);
    // A packed branch has no file of its own, but moving it appends to the reflog.
    for name in ["HEAD", "logs/HEAD"].into_iter().chain(branch.as_deref()) {
        let path = git(&["rev-parse", "--git-path", name])?;
        // Cargo would take a missing file as changed on every build.
        if Path::new(&path).exists() {
            println!("cargo:rerun-if-changed={path}");
        }
    }
    git(&["rev-parse", "HEAD"])
}

/// The output of a git command, or `None` if git is missing or fails.
fn git(arguments: &[&str]) -> Option<String> {
    let output = Command::new("git").args(arguments).output().ok()?;
    let text = String::from_utf8(output.stdout).ok()?;
    output.status.success().then(|| text.trim().to_owned())
}
