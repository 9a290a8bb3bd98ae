//! Unpacks each kind of package with `tar` and `ar`, and checks for the license notices, `kelson-move` and
//! the completions.
//!
//! `.ci/notices` checks that the notices match `Cargo.lock`.

use std::fs;

use super::binary::{Binary, CRATE_NOTICES};
use super::upgrade_tests::{shell, workspace};
use super::{deb, image, tarball};

/// Runs `script` in a new directory that holds the file `package`, and checks that it has unpacked the
/// notices into `directory`. Returns the script's output.
fn unpack(package: &[u8], script: &str, directory: &str) -> String {
    let scratch = tempfile::tempdir().unwrap();
    fs::write(scratch.path().join("package"), package).unwrap();
    let output = shell(scratch.path(), script);
    let notices = fs::read_to_string(scratch.path().join(directory).join(CRATE_NOTICES)).unwrap();
    // The copyright holders of AWS-LC, zstd, jemalloc and one crate.
    for holder in ["Amazon.com", "Meta Platforms", "Jason Evans", "Tokio Contributors"] {
        assert!(notices.contains(holder), "the notices lack {holder}");
    }
    output
}

#[test]
fn the_tarball_has_the_notices_and_the_script() {
    let package = tarball(&workspace(), &Binary::stand_in("1.0.0").unwrap(), "kelson").unwrap();
    let script = "tar -xzf package; kelson/deploy/systemd/kelson-move --help";
    assert!(unpack(&package, script, "kelson").starts_with("Usage: kelson-move"));
}

#[test]
fn the_debian_package_has_the_notices_and_the_script() {
    let package = deb::build(&workspace(), &Binary::stand_in("1.0.0").unwrap()).unwrap();
    let script = "ar x package; tar -xzf data.tar.gz; usr/bin/kelson-move --help";
    assert!(unpack(&package, script, "usr/share/doc/kelson").starts_with("Usage: kelson-move"));
}

#[test]
fn the_tarball_and_the_debian_package_have_the_completions() {
    let (binary, expected) = (Binary::stand_in("1.0.0").unwrap(), "for bash\nfor fish\nfor zsh");
    let package = tarball(&workspace(), &binary, "kelson").unwrap();
    let script = "tar -xzf package; cat kelson/completions/*";
    assert_eq!(unpack(&package, script, "kelson").trim_end(), expected);
    let package = deb::build(&workspace(), &binary).unwrap();
    let script = "ar x package; tar -xzf data.tar.gz; cd usr/share; cat bash-completion/*/kelson fish/*/kelson.fish zsh/*/_kelson";
    assert_eq!(unpack(&package, script, "usr/share/doc/kelson").trim_end(), expected);
}

#[test]
fn the_image_has_the_notices() {
    let binary = Binary::stand_in("1.0.0").unwrap();
    let image = image::build(&workspace(), &binary, None, &[]).unwrap();
    // The layer is the largest blob.
    let script = "tar -xf package; tar -xzf $(ls -S blobs/sha256/* | head -n 1) usr/share";
    unpack(&image::archive(&[image]).unwrap(), script, "usr/share/doc/kelson");
}

#[test]
fn the_dockerfile_installs_the_notices() {
    let dockerfile = fs::read_to_string(workspace().join("deploy/docker/Dockerfile")).unwrap();
    assert!(dockerfile.contains(&format!(" {CRATE_NOTICES} /out/usr/share/doc/kelson/ ")));
    let musl = "deploy/docker/musl-copyright";
    assert!(dockerfile.contains(&format!(" {musl} /out/usr/share/doc/musl/")));
    assert!(fs::read_to_string(workspace().join(musl)).unwrap().contains("Rich Felker"));
}
