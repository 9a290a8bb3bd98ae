//! What a machine keeps, and what it gets from the cluster directory, when its member is re-created.

use super::{foreign_certificate, member, member_with, running, set};
use crate::cluster::desired::DesiredMember;
use crate::cluster::observe::recreation::{self, Held};
use crate::setup::certificate::{self, Certificate};
use crate::setup::env_file;

#[test]
fn a_recreated_member_keeps_only_the_files_that_another_tool_has_renewed() {
    let managed = member();
    let mut pulled = managed.clone();
    pulled.files.remove("peer-ca.crl");
    for file in ["server.crt", "peer.crt", "peer-ca.crt", "client-ca.crt"] {
        pulled.files.insert(file.to_owned(), foreign_certificate(-100));
    }
    assert!(!Certificate::first_in(&pulled.files["peer.crt"]).unwrap().is_from_kelsons_ca());
    let mut renewed = pulled.clone();
    renewed.files.insert("server.crt".to_owned(), foreign_certificate(-1));
    pulled.files.insert("client-ca.crl".to_owned(), foreign_list(-100));
    renewed.files.insert("client-ca.crl".to_owned(), foreign_list(-1));
    let kept = |wanted: &DesiredMember, installed: &DesiredMember| {
        Vec::from_iter(recreation::kept_files(wanted, &running(installed)))
    };
    assert_eq!(
        kept(&pulled, &renewed),
        ["client-ca.crl", "client-ca.crt", "peer-ca.crt", "server.crt", "server.key"]
    );
    // The machine was down while the directory's files were deployed.
    assert_eq!(kept(&renewed, &pulled), [""; 0]);
    assert_eq!(kept(&managed, &renewed), [""; 0]);

    // Each file's versions are listed from the oldest to the newest.
    let (old_ca, new_ca) = (foreign_certificate(-100), foreign_certificate(-1));
    let bundles = vec![old_ca.clone(), [old_ca, new_ca.clone()].concat(), new_ca];
    for (file, versions) in
        [("client-ca.crt", bundles), ("client-ca.crl", vec![foreign_list(-2), foreign_list(-1)])]
    {
        let with = |contents: &[u8]| {
            let mut member = pulled.clone();
            member.files.insert(file.to_owned(), contents.to_vec());
            member
        };
        let is_kept =
            |own: &[u8], installed: &[u8]| kept(&with(own), &with(installed)).contains(&file.to_owned());
        for pair in versions.windows(2) {
            assert!(is_kept(&pair[0], &pair[1]), "an older {file} is deployed");
            assert!(!is_kept(&pair[1], &pair[0]), "an older {file} is kept");
        }
        assert!(!is_kept(&versions[0], b""), "an empty {file} is kept");
    }
}

/// Returns another tool's revocation list, which was issued `days` from now.
fn foreign_list(days: i64) -> Vec<u8> {
    let this_update = certificate::now() + time::Duration::days(days);
    let list = rcgen::CertificateRevocationListParams {
        this_update,
        next_update: this_update + time::Duration::days(365),
        crl_number: 1.into(),
        issuing_distribution_point: None,
        revoked_certs: Vec::new(),
        key_identifier_method: rcgen::KeyIdMethod::Sha256,
    };
    let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
    let issuer = rcgen::Issuer::new(rcgen::CertificateParams::default(), key);
    list.signed_by(&issuer).unwrap().der().to_vec()
}

#[test]
fn a_recreated_member_gets_no_variable_that_its_unit_passes_as_a_flag() {
    let wanted = member();
    let mut facts = running(&wanted);
    facts.unit.arguments = vec!["--initial-cluster-state=new".to_owned()];
    let recreated = recreation::member(&wanted, &facts, &Default::default(), &Default::default()).unwrap();
    let names: Vec<_> = env_file::changed_names(&recreated.variables, &wanted.variables).collect();
    assert_eq!(names, ["ETCD_INITIAL_CLUSTER_STATE"]);
    // A setting that the operator has chosen must not be dropped in silence.
    facts.unit.arguments = vec!["--data-dir=/srv/old".to_owned()];
    facts.flattened.insert("ETCD_DATA_DIR".to_owned(), "/srv/old".to_owned());
    assert!(recreation::member(&wanted, &facts, &Default::default(), &Default::default()).is_err());
}

#[test]
fn a_recreated_member_keeps_what_is_held_unless_it_could_not_start_with_that() {
    const QUOTA: &str = "ETCD_QUOTA_BACKEND_BYTES";
    let mut wanted = member_with(&format!("{QUOTA}=1GiB\n"));
    wanted.files.insert("bucket.json".to_owned(), "new".into());
    let held = Held {
        variables: [QUOTA.to_owned()].into(),
        files: ["bucket.json".to_owned()].into(),
        ..Held::default()
    };
    for (installed, expected, gets_file) in
        [(Some("8GiB"), Some("8GiB"), false), (None, None, false), (Some("much"), Some("1GiB"), true)]
    {
        let mut machine = member();
        installed.inspect(|quota| set(&mut machine, QUOTA, quota));
        let recreated = recreation::member(&wanted, &running(&machine), &Default::default(), &held).unwrap();
        assert_eq!(recreated.variables.get(QUOTA).map(String::as_str), expected);
        assert_eq!(recreated.files.contains_key("bucket.json"), gets_file);
    }
}
