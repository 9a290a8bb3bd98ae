//! Self-signed certificates (`--auto-tls`, `--peer-auto-tls`): encryption without authentication.
//!
//! They are stored in `<data-dir>/fixtures`, and are not generated if a key pair is given.

use std::fs;
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::Path;

use kelson_storage::disk::owner;
use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, KeyPair, KeyUsagePurpose,
};
use time::{Duration, OffsetDateTime};

use crate::base::clock::wall_time;
use crate::config::tls::KeyPairFiles;

/// Days of a year of `--self-signed-cert-validity`. Source: etcd `SelfCert`.
const DAYS_PER_YEAR: i64 = 365;

/// The pair below `directory` (`cert.pem`, `key.pem`); made for `hosts` and `years` when there is none.
pub fn self_signed(directory: &Path, hosts: &[String], years: u64) -> Result<KeyPairFiles, String> {
    let files = KeyPairFiles { certificate: directory.join("cert.pem"), key: directory.join("key.pem") };
    let failed = |cause: &dyn std::fmt::Display| {
        format!("cannot generate a self-signed certificate in {}: {cause}", directory.display())
    };
    let exists = |path: &Path| path.try_exists().map_err(|error| failed(&error));
    if exists(&files.certificate)? && exists(&files.key)? {
        return Ok(files);
    }
    let (certificate, key) = generate(hosts, years).map_err(|error| failed(&error))?;
    owner::prepare_directory(directory);
    fs::DirBuilder::new().recursive(true).mode(0o700).create(directory).map_err(|error| failed(&error))?;
    write(&files.key, &key).map_err(|error| failed(&error))?;
    write(&files.certificate, &certificate).map_err(|error| failed(&error))?;
    Ok(files)
}

/// PEM of a certificate and of its key.
fn generate(hosts: &[String], years: u64) -> Result<(String, String), rcgen::Error> {
    let mut params = CertificateParams::new(hosts.to_vec())?;
    params.distinguished_name = rcgen::DistinguishedName::new();
    params.distinguished_name.push(DnType::OrganizationName, "etcd");
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params.key_usages = vec![
        KeyUsagePurpose::KeyCertSign,
        KeyUsagePurpose::DigitalSignature,
        KeyUsagePurpose::KeyEncipherment,
    ];
    params.extended_key_usages =
        vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
    let now = OffsetDateTime::UNIX_EPOCH + wall_time();
    let days = i64::try_from(years).unwrap_or(i64::MAX).saturating_mul(DAYS_PER_YEAR);
    params.not_before = now;
    params.not_after =
        now.checked_add(Duration::days(days)).unwrap_or_else(|| rcgen::date_time_ymd(9999, 12, 31));
    let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?;
    let certificate = params.self_signed(&key)?;
    Ok((certificate.pem(), key.serialize_pem()))
}

fn write(file: &Path, text: &str) -> io::Result<()> {
    owner::prepare_file(file);
    let mut file = fs::OpenOptions::new().write(true).create(true).truncate(true).mode(0o600).open(file)?;
    file.write_all(text.as_bytes())?;
    file.sync_all()
}
