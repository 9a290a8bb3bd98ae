//! [`Credentials`]: the certificates and the password with which the commands call the members.

use std::path::PathBuf;

use anyhow::{Context, bail};
use kelson_shared::base::escape::hex;
use kelson_shared::config::tls::KeyPairFiles;
use kelson_shared::rpc::client::Access;
use tempfile::TempDir;
use time::OffsetDateTime;

use super::Layout;
use crate::durable::private_directory;
use crate::setup::certificate::Certificate;
use crate::setup::cluster_env::{ClusterEnv, file_at_top};
use crate::setup::directory::Directory;
use crate::setup::rotation::Rotation;

/// The files that `cluster.env` names, with the changes that are planned for them.
pub(crate) struct Credentials {
    pub access: Access,
    /// The hexadecimal serial number of the client certificate.
    pub serial: Option<String>,
    /// The start of that certificate's validity.
    pub valid_from: Option<OffsetDateTime>,
    /// The path of the client certificate or of its key, if the members need that file and it does not exist.
    pub missing_file: Option<String>,
    /// Why the members must refuse these credentials, with the remedy.
    pub lockout: Option<String>,
    /// Holds the files that are only planned, because the TLS library reads files.
    _planned_files: TempDir,
}

impl Credentials {
    /// Reads the credentials for the members of `layout`. `login` is a user's name and password, which are
    /// never written.
    pub(crate) fn read(
        directory: &Directory,
        layout: &Layout,
        login: Option<(String, String)>,
    ) -> anyhow::Result<Self> {
        let files = ClusterEnv::read(directory)?;
        let scratch = private_directory().context("cannot create a temporary directory")?;
        let locate = |path: &str| -> anyhow::Result<Option<PathBuf>> {
            let Some(file) = file_at_top(directory, path).filter(|file| directory.is_planned(file)) else {
                return Ok((!directory.is_missing(path)).then(|| directory.path(path)));
            };
            let copy = scratch.path().join(&file);
            std::fs::write(&copy, directory.read(&file)?)?;
            Ok(Some(copy))
        };
        let mut access = Access { credentials: login, ..Access::default() };
        access.tls.trusted_ca_file = locate(&files.ca_file)?;
        let path = &layout.quoted_path;
        // Without this check, the system's CAs would be used, and every member would look untrustworthy.
        let uses_tls = layout.members.iter().any(|member| member.urls.http.is_tls());
        if uses_tls && files.names_ca && access.tls.trusted_ca_file.is_none() {
            bail!(
                "{} does not exist, and ETCDCTL_CACERT in cluster.env names it as the CA of the members' certificates. Put the file \
                 there, or correct that variable. If the cluster has the CAs of 'kelson init', 'kelson cluster pull {path}' restores \
                 client-ca.crt",
                directory.show(&files.ca_file)
            );
        }
        let requires_certificate = layout.members.iter().any(|member| member.requires_certificate);
        let needs_key_pair =
            requires_certificate || (uses_tls && files.names_key_pair && access.credentials.is_none());
        let missing_file = [&files.certificate_file, &files.key_file]
            .into_iter()
            .find(|file| needs_key_pair && directory.is_missing(file))
            .map(|file| directory.show(file));
        let paths = locate(&files.certificate_file)?.zip(locate(&files.key_file)?);
        access.tls.key_pair = paths.map(|(certificate, key)| KeyPairFiles { certificate, key });
        // The TLS library reports a file that cannot be read.
        let certificate = (access.tls.key_pair.as_ref())
            .and_then(|pair| Certificate::first_in(&std::fs::read(&pair.certificate).ok()?));

        let mut remedy = format!(
            "Set ETCDCTL_CERT and ETCDCTL_KEY to a valid certificate and key of the root user, and run \
             'kelson cluster pull {path}'"
        );
        if layout.has_static_pods() {
            remedy =
                format!("Run 'kelson cluster pull {path}', which copies kubeadm's certificate from a node");
        }
        // This fails for a cluster whose CAs are not Kelson's own.
        let has_expired_ca = Rotation::has_expired_ca(directory);
        if has_expired_ca.is_ok() {
            remedy += &format!(". If you have none, 'kelson cluster rotate-ca {path}' issues one");
        }
        let lockout = match &certificate {
            _ if !requires_certificate => None,
            _ if matches!(has_expired_ca, Ok(true)) => Some(format!(
                "a CA has expired, so the members refuse new connections. First run 'kelson cluster rotate-ca {path} --force'"
            )),
            Some(certificate) if certificate.has_expired() => Some(format!(
                "the members reject {}, because it has expired. {remedy}",
                files.certificate_file
            )),
            _ => missing_file.as_ref().map(|file| {
                format!("the members require a client certificate, but {file} does not exist. {remedy}")
            }),
        };
        Ok(Self {
            access,
            valid_from: certificate.as_ref().map(Certificate::start),
            missing_file,
            serial: certificate.map(|certificate| hex(&certificate.serial())),
            lockout,
            _planned_files: scratch,
        })
    }
}
