//! The container image: a tar archive of an OCI image layout, with one layer for each architecture.
//!
//! `deploy/docker/Dockerfile` builds an image with the same layout and settings; change both together.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use serde_json::{Value, json};

use super::architecture::Architecture;
use super::binary::{Binary, CRATE_NOTICES, libraries, notices};
use super::tree::{Tree, gzip, read, sha256};

/// The unprivileged user that the image may run as, with `--user` or `runAsUser`.
const NONROOT: u64 = 65532;

/// Where Debian keeps the public root CAs. The system's bundle would add the private CAs of this machine.
const PUBLIC_ROOTS: &str = "/usr/share/ca-certificates/mozilla";

const INDEX_TYPE: &str = "application/vnd.oci.image.index.v1+json";

/// The image of one architecture.
pub struct Image<'b> {
    binary: &'b Binary,
    config: Value,
    /// Compressed.
    layer: Vec<u8>,
}

/// Builds an image. `root` is the workspace. The programs of the directory `etcd_tools` are added next to the
/// server, and so are those of `programs` that run on its architecture.
pub fn build<'b>(
    root: &Path,
    binary: &'b Binary,
    etcd_tools: Option<&Path>,
    programs: &[PathBuf],
) -> Result<Image<'b>> {
    let tools =
        etcd_tools.iter().flat_map(|directory| ["etcdctl", "etcdutl"].map(|name| directory.join(name)));
    let mut tree = file_system(root, binary, &Vec::from_iter(tools.chain(programs.iter().cloned())))?;
    if let Some(directory) = etcd_tools {
        tree.file("usr/share/doc/etcd/copyright", 0o644, read(&directory.join("LICENSE"))?);
    }
    let layer = tree.tar()?;
    let config = json!({
        "os": "linux",
        "architecture": binary.architecture.name,
        "config": {
            // Root, as in etcd's image: kubeadm's keys and data directory belong to it.
            "User": "0:0",
            "Env": ["PATH=/usr/local/bin"],
            "Entrypoint": ["/usr/local/bin/kelson"],
            "WorkingDir": "/var/lib/etcd",
            "ExposedPorts": {"2379/tcp": {}, "2380/tcp": {}},
            "Labels": {
                "org.opencontainers.image.title": "Kelson",
                "org.opencontainers.image.version": binary.version,
                "org.opencontainers.image.revision": binary.commit,
            },
        },
        "rootfs": {"type": "layers", "diff_ids": [format!("sha256:{}", sha256(&layer))]},
    });
    Ok(Image { binary, config, layer: gzip(&layer)? })
}

/// Returns the archive of `images` under one tag. Several make a multi-architecture image.
pub fn archive(images: &[Image<'_>]) -> Result<Vec<u8>> {
    let binary = images.first().context("there is no image")?.binary;
    let (mut archive, tag) = (Tree::new(binary.modified), binary.image_tag());
    let mut manifests = Vec::new();
    for image in images {
        let (config_path, config) = blob(&mut archive, "config.v1+json", image.config.to_string().as_bytes());
        let (layer_path, layer) = blob(&mut archive, "layer.v1.tar+gzip", &image.layer);
        let manifest = json!({
            "schemaVersion": 2,
            "mediaType": "application/vnd.oci.image.manifest.v1+json",
            "config": config,
            "layers": [layer],
        });
        let (_, mut manifest) = blob(&mut archive, "manifest.v1+json", manifest.to_string().as_bytes());
        manifest["platform"] = json!({"os": "linux", "architecture": image.binary.architecture.name});
        manifests.push(manifest);
        // `docker load` reads this file instead of the index, unless Docker uses containerd's image store.
        if images.len() == 1 {
            let docker = json!([{"Config": config_path, "RepoTags": [format!("kelson:{tag}")], "Layers": [layer_path]}]);
            archive.file("manifest.json", 0o644, docker.to_string());
        }
    }
    let index = |manifests: &[Value]| {
        json!({"schemaVersion": 2, "mediaType": INDEX_TYPE, "manifests": manifests}).to_string()
    };
    let mut tagged = match &manifests[..] {
        [only] => only.clone(),
        all => blob(&mut archive, "index.v1+json", index(all).as_bytes()).1,
    };
    tagged["annotations"] = json!({
        "org.opencontainers.image.ref.name": tag,
        // What Docker and the kubelet expand `kelson:TAG` to.
        "io.containerd.image.name": format!("docker.io/library/kelson:{tag}"),
    });
    archive.file("index.json", 0o644, index(&[tagged]));
    archive.file("oci-layout", 0o644, json!({"imageLayoutVersion": "1.0.0"}).to_string());
    archive.tar()
}

/// Adds a blob of the OCI media type `kind`, and returns its path and its descriptor.
fn blob(archive: &mut Tree, kind: &str, contents: &[u8]) -> (String, Value) {
    let digest = sha256(contents);
    let path = format!("blobs/sha256/{digest}");
    archive.file(&path, 0o644, contents);
    let descriptor = json!({
        "mediaType": format!("application/vnd.oci.image.{kind}"),
        "digest": format!("sha256:{digest}"),
        "size": contents.len(),
    });
    (path, descriptor)
}

fn file_system(root: &Path, binary: &Binary, programs: &[PathBuf]) -> Result<Tree> {
    let mut tree = Tree::new(binary.modified);
    let mut needed = libraries(&binary.path)?;
    for program in programs {
        let name = program.file_name().context("--with needs the path of a file")?;
        let contents = read(program)?;
        if Architecture::of_program(&contents).is_none_or(|its| its == binary.architecture) {
            tree.file(&format!("usr/local/bin/{}", name.display()), 0o755, contents);
            needed.extend(libraries(program)?);
        }
    }
    // glibc resolves names without further libraries from 2.34 on. An older one loads these at run time.
    let libc = needed.iter().find_map(|path| path.strip_suffix("libc.so.6"));
    if let Some(directory) = libc.map(str::to_owned) {
        let resolvers = ["libnss_files.so.2", "libnss_dns.so.2", "libresolv.so.2"];
        let resolvers = resolvers.map(|name| format!("{directory}{name}"));
        needed.extend(resolvers.into_iter().filter(|path| Path::new(path).exists()));
    }
    for (package, text) in notices() {
        tree.file(&format!("usr/share/doc/{package}/copyright"), 0o644, text);
    }
    for library in needed {
        tree.file(&library, 0o755, read(Path::new(&library))?);
    }
    tree.file("usr/local/bin/kelson", 0o755, &binary.contents);
    tree.symlink("usr/local/bin/etcd", "kelson");
    tree.file("usr/share/doc/kelson/copyright", 0o644, read(&root.join("LICENSE"))?);
    tree.file(&format!("usr/share/doc/kelson/{CRATE_NOTICES}"), 0o644, read(&root.join(CRATE_NOTICES))?);
    tree.file("etc/nsswitch.conf", 0o644, "hosts: files dns\n");
    match public_roots()? {
        Some(roots) => tree.file("etc/ssl/certs/ca-certificates.crt", 0o644, roots),
        None => eprintln!("The image has no root CAs, because {PUBLIC_ROOTS} is missing."),
    }
    tree.directory("tmp", 0o1777, 0);
    // The default data directory is relative, so a volume at either path must hold the working directory.
    tree.directory("var/lib/etcd", 0o770, NONROOT);
    tree.symlink("var/lib/kelson", "etcd");
    Ok(tree)
}

/// Returns the certificates in [`PUBLIC_ROOTS`] as one PEM file, or `None` if there is no such directory.
fn public_roots() -> Result<Option<Vec<u8>>> {
    let Ok(entries) = fs::read_dir(PUBLIC_ROOTS) else {
        return Ok(None);
    };
    let mut paths = entries.map(|entry| Ok(entry?.path())).collect::<Result<Vec<_>>>()?;
    paths.sort();
    let certificates = paths.iter().map(|path| read(path)).collect::<Result<Vec<_>>>()?;
    Ok(Some(certificates.join(&b'\n')))
}
