//! The Debian package, in the format of deb(5): an `ar` archive of a version, the control files and the data.

use std::io::Write;
use std::path::Path;

use anyhow::Result;

use super::binary::{Binary, COMPLETIONS, CRATE_NOTICES, notices};
use super::manual;
use super::tree::{Tree, gzip, read};

/// The files of `deploy/systemd/` that `postinst` copies to `/etc/kelson/` at the first installation. They
/// are no conffiles, because dpkg would then replace them in an upgrade, or ask whether to.
const CONFIGURATION: [&str; 2] = ["kelson.env", "kelson.yaml"];

/// Returns the package. `root` is the workspace.
pub fn build(root: &Path, binary: &Binary) -> Result<Vec<u8>> {
    let source = |path: &str| read(&root.join(path));
    let mut data = Tree::new(binary.modified);
    data.file("usr/bin/kelson", 0o755, &binary.contents);
    data.file("usr/bin/kelson-move", 0o755, source("deploy/systemd/kelson-move")?);
    data.file("lib/systemd/system/kelson.service", 0o644, source("deploy/systemd/kelson.service")?);
    // This is not a conffile, so that dpkg never asks about the copy that `kelson cluster` may have written.
    data.file("etc/needrestart/conf.d/kelson.conf", 0o644, source("deploy/debian/needrestart.conf")?);
    data.file("usr/share/man/man1/kelson.1.gz", 0o644, gzip(manual::page(binary).as_bytes())?);
    for ((_, path), script) in COMPLETIONS.iter().zip(&binary.completions) {
        data.file(&format!("usr/share/{path}"), 0o644, script);
    }
    data.file("usr/share/doc/kelson/copyright", 0o644, source("LICENSE")?);
    data.file("usr/share/doc/kelson/changelog.gz", 0o644, gzip(&source("CHANGELOG.md")?)?);
    data.file(&format!("usr/share/doc/kelson/{CRATE_NOTICES}"), 0o644, source(CRATE_NOTICES)?);
    for (package, text) in notices() {
        data.file(&format!("usr/share/doc/kelson/copyright.{package}"), 0o644, text);
    }
    data.copy_directory("usr/share/doc/kelson/docs", &root.join("docs"))?;
    data.directory("etc/kelson", 0o755, 0);
    for name in CONFIGURATION {
        let path = format!("usr/share/kelson/{name}");
        data.file(&path, 0o644, source(&format!("deploy/systemd/{name}"))?);
    }
    let data = data.tar()?;

    let mut control = Tree::new(binary.modified);
    control.file("control", 0o644, control_file(binary, data.len())?);
    for script in ["postinst", "prerm", "postrm"] {
        control.file(script, 0o755, source(&format!("deploy/debian/{script}"))?);
    }

    let mut package = b"!<arch>\n".to_vec();
    for (name, contents) in [
        ("debian-binary", b"2.0\n".to_vec()),
        ("control.tar.gz", gzip(&control.tar()?)?),
        ("data.tar.gz", gzip(&data)?),
    ] {
        // Name, modification time, owner, group, mode and size. Members start at even offsets.
        let (modified, size) = (binary.modified, contents.len());
        writeln!(package, "{name:<16}{modified:<12}{:<6}{:<6}{:<8}{size:<10}`", 0, 0, 100_644)?;
        package.extend(contents);
        package.resize(package.len().next_multiple_of(2), b'\n');
    }
    Ok(package)
}

fn control_file(binary: &Binary, installed_bytes: usize) -> Result<String> {
    let libraries = binary.minimum_glibc()?.map(|version| format!("libc6 (>= {version}), libgcc-s1, "));
    Ok(format!(
        "Package: kelson
Version: {version}
Architecture: {architecture}
Maintainer: Kelson
Installed-Size: {kibibytes}
Depends: {libraries}passwd
Suggests: etcd-client
Section: database
Priority: optional
Description: distributed key-value store that serves the etcd v3 API
 Kelson replicates keys with Raft, and accepts etcd's clients, flags and
 configuration file. The service is not started on installation.
",
        // In Debian, `~` is what sorts a prerelease before its release.
        version = binary.version.replace('-', "~"),
        architecture = binary.architecture.name,
        kibibytes = installed_bytes.div_ceil(1024),
        libraries = libraries.unwrap_or_default(),
    ))
}
