//! Parks and restores the manifest of the node's kube-apiserver. The parent module explains why.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use anyhow::Context;

use super::manifest::Manifest;
use crate::host_migration::protocol::{API_SERVER_MANIFEST, PARKED_API_SERVER_MANIFEST};
use crate::host_migration::system;

pub(super) fn is_installed() -> bool {
    Path::new(API_SERVER_MANIFEST).exists()
}

pub(super) fn is_parked() -> bool {
    Path::new(PARKED_API_SERVER_MANIFEST).exists() && !is_installed()
}

/// Returns the manifest, whether it is installed or parked.
pub(super) fn manifest() -> Option<Manifest> {
    Manifest::read(API_SERVER_MANIFEST).or_else(|| Manifest::read(PARKED_API_SERVER_MANIFEST))
}

/// Takes the manifest away from the kubelet, if the node has one.
pub(super) fn park() -> anyhow::Result<()> {
    if is_installed() {
        copy(API_SERVER_MANIFEST, PARKED_API_SERVER_MANIFEST)?;
    }
    system::remove(API_SERVER_MANIFEST)
}

/// Puts a parked manifest back. A manifest that somebody has installed meanwhile is newer, and stays.
pub(crate) fn restore() -> anyhow::Result<()> {
    if is_parked() {
        copy(PARKED_API_SERVER_MANIFEST, API_SERVER_MANIFEST)?;
    }
    system::remove(PARKED_API_SERVER_MANIFEST)
}

/// Copies a file durably, with its mode. The two directories can be on different file systems.
fn copy(from: &str, to: &str) -> anyhow::Result<()> {
    let context = || format!("cannot read {from}");
    let mode = fs::metadata(from).with_context(context)?.mode() & 0o777;
    system::write_file(to, mode, fs::read(from).with_context(context)?)
}
