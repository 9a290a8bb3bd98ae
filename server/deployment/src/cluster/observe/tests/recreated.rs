//! What a machine keeps, and what it gets from the cluster directory, when its member is re-created.

use super::{foreign_certificate, member, member_with, running, set};
use crate::cluster::desired::DesiredMember;
use crate::cluster::observe::recreation;
use crate::cluster::observe::unconfirmed::Unconfirmed;
use crate::cluster::remote::facts::Facts;
use crate::cluster::world::Intent;
use crate::setup::certificate::{self, Certificate};
use crate::setup::{env_file, revocation};

#[test]
fn a_recreated_member_keeps_only_the_files_that_another_tool_has_renewed() {
    let managed = member();
    let mut pulled = managed.clone();
    for file in ["server.crt", "peer.crt", "peer-ca.crt", "client-ca.crt"] {
        pulled.files.insert(file.to_owned(), foreign_certificate(-100));
    }
    assert!(
        !Certificate::first_in(&pulled.files["peer.crt"])
            .unwrap()
            .is_from_kelsons_ca()
    );
    let mut renewed = pulled.clone();
    renewed
        .files
        .insert("server.crt".to_owned(), foreign_certificate(-1));
    pulled
        .files
        .insert("client-ca.crl".to_owned(), foreign_list(-100));
    renewed.files.insert("client-ca.crl".to_owned(), foreign_list(-1));
    let kept = |wanted: &DesiredMember, installed: &DesiredMember| {
        Vec::from_iter(recreation::kept_files(wanted, &running(installed)))
    };
    assert_eq!(
        kept(&pulled, &renewed),
        [
            "client-ca.crl",
            "client-ca.crt",
            "peer-ca.crt",
            "server.crt",
            "server.key"
        ]
    );
    // The machine was down while the directory's files were deployed.
    assert_eq!(kept(&renewed, &pulled), [""; 0]);
    assert_eq!(kept(&managed, &renewed), [""; 0]);

    // Each file's versions are listed from the oldest to the newest.
    let (old_ca, new_ca) = (foreign_certificate(-100), foreign_certificate(-1));
    let bundles = vec![old_ca.clone(), [old_ca, new_ca.clone()].concat(), new_ca];
    for (file, versions) in [
        ("client-ca.crt", bundles),
        ("client-ca.crl", vec![foreign_list(-2), foreign_list(-1)]),
    ] {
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
    facts
        .flattened
        .insert("ETCD_DATA_DIR".to_owned(), "/srv/old".to_owned());
    assert!(recreation::member(&wanted, &facts, &Default::default(), &Default::default()).is_err());
}

#[test]
fn a_recreated_member_gets_no_shared_edit_that_the_cluster_does_not_run_with() {
    const QUOTA: &str = "ETCD_QUOTA_BACKEND_BYTES";
    let version = |quota: &str| {
        let mut member = member_with(&format!("{QUOTA}={quota}\n"));
        member.files.insert("bucket.json".to_owned(), quota.into());
        member
    };
    let (directory, other) = (version("1GiB"), version("8GiB"));
    let (as_directory, as_other) = (running(&directory), running(&other));
    let kept = Unconfirmed {
        variables: [QUOTA.to_owned()].into(),
        files: ["bucket.json".to_owned()].into(),
        has_newer_settings: false,
    };
    let differing = (&directory, Some(&as_other));
    let confirming = (&directory, Some(&as_directory));
    let unreachable = (&directory, None);
    let not_edited = (&other, Some(&as_other));
    let edited_otherwise = (&other, Some(&as_directory));
    // The peers, and whether `replace` and `restore` leave the machine's version alone.
    for (peers, is_kept) in [
        (&[][..], [true, true]),
        (&[differing, differing], [true, true]),
        (&[differing, confirming], [true, true]),
        (&[unreachable, unreachable], [true, true]),
        (&[confirming, confirming], [false, false]),
        (&[confirming, unreachable], [false, false]),
        (&[not_edited, not_edited], [false, true]),
        (&[edited_otherwise, edited_otherwise], [true, true]),
    ] {
        for (intent, is_kept) in [Intent::Replace, Intent::Join].into_iter().zip(is_kept) {
            let expected = if is_kept {
                kept.clone()
            } else {
                Unconfirmed::default()
            };
            assert_eq!(
                Unconfirmed::of(&directory, &as_other, intent, false, peers),
                expected
            );
        }
    }

    let recreated = recreation::member(&directory, &as_other, &Default::default(), &kept).unwrap();
    assert_eq!(recreated.variables[QUOTA], "8GiB");
    assert!(!recreated.files.contains_key("bucket.json"));
    let mut invalid = as_other.clone();
    invalid
        .settings
        .as_mut()
        .unwrap()
        .insert(QUOTA.to_owned(), "much".to_owned());
    let repaired = recreation::member(&directory, &invalid, &Default::default(), &kept).unwrap();
    assert_eq!(repaired.variables[QUOTA], "1GiB");

    // A variable that no machine has is held back too, but a file that a machine lacks is not.
    let plain = running(&member());
    let added = Unconfirmed::of(&directory, &plain, Intent::Replace, false, &[]);
    assert_eq!((&added.variables, added.files.len()), (&kept.variables, 0));
    let recreated = recreation::member(&directory, &plain, &Default::default(), &added).unwrap();
    assert!(!recreated.variables.contains_key(QUOTA));

    // A logged change, a new data directory and a first revocation are deployed.
    let mut logged = directory.clone();
    let lines = format!("set {QUOTA} #01\nreplaced bucket.json #02\n");
    logged.files.insert("trust.log".to_owned(), lines.into());
    let mut edited = member_with("ETCD_DATA_DIR=/srv/new\n");
    set(&mut edited, revocation::SETTING.0, revocation::SETTING.1);
    for (wanted, facts) in [(&logged, &as_other), (&edited, &plain)] {
        assert_eq!(
            Unconfirmed::of(wanted, facts, Intent::Join, false, &[]),
            Unconfirmed::default()
        );
    }
}

/// Returns `wanted` with files that were written an hour ago, and the facts of a machine that got the files
/// of `installed` `seconds` later.
fn deployed_later(wanted: &DesiredMember, installed: &DesiredMember, seconds: i64) -> (DesiredMember, Facts) {
    let hour_ago = certificate::now().unix_timestamp() - 3600;
    let times = |time: i64| wanted.files.keys().map(|file| (file.clone(), time)).collect();
    let facts = Facts {
        modified_at: times(hour_ago + seconds),
        ..running(installed)
    };
    let wanted = DesiredMember {
        modified_at: times(hour_ago),
        ..wanted.clone()
    };
    (wanted, facts)
}

#[test]
fn a_machine_keeps_an_edit_for_it_alone_that_is_newer_than_the_cluster_directory() {
    let mut wanted = member();
    wanted.files.insert("edited".to_owned(), "old".into());
    wanted.files.insert("truncated".to_owned(), "old".into());
    let mut edited = wanted.clone();
    set(&mut edited, "ETCD_LOG_LEVEL", "warn");
    edited.files.insert("edited".to_owned(), "new".into());
    edited.files.insert("truncated".to_owned(), Vec::new());
    let as_wanted = running(&wanted);
    let peers = [(&wanted, Some(&as_wanted)); 2];
    let edits = &["ETCD_LOG_LEVEL", "edited"][..];
    for intent in [Intent::Replace, Intent::Join] {
        // The last of these times is in the future.
        for (seconds, expected) in [(1, edits), (0, &[]), (-1, &[]), (7200, &[])] {
            let (wanted, facts) = deployed_later(&wanted, &edited, seconds);
            let kept = Unconfirmed::of(&wanted, &facts, intent, false, &peers);
            let items: Vec<_> = kept.variables.into_iter().chain(kept.files).collect();
            assert_eq!(items, expected, "{seconds}");
        }
    }
}

#[test]
fn the_times_of_files_are_corrected_for_the_clock_of_the_machine() {
    let member = member();
    for skew in [-3 * 86_400, -600, 600, 3 * 86_400] {
        for (seconds, is_newer) in [(30, true), (-30, false)] {
            let (wanted, mut facts) = deployed_later(&member, &member, seconds + skew);
            facts.time = Some(certificate::now() + time::Duration::seconds(skew));
            let kept = Unconfirmed::of(&wanted, &facts, Intent::Replace, false, &[]);
            assert_eq!(kept.has_newer_settings, is_newer, "{skew} {seconds}");
        }
    }
}

#[test]
fn another_place_for_the_data_is_refused_only_if_the_copy_looks_outdated() {
    for variable in ["ETCD_DATA_DIR", "ETCD_WAL_DIR"] {
        let at = |place: &str| member_with(&format!("{variable}={place}\n"));
        let (default, first, second) = (member(), at("/srv/a"), at("/srv/b"));
        // The last column says whether `replace` and `restore` are refused.
        for (in_directory, on_machine, seconds, expected) in [
            (&first, &second, 1, [true, true]),
            (&first, &second, -1, [false, false]),
            (&first, &at("/srv/a/"), 1, [false, false]),
            (&first, &default, 1, [true, true]),
            (&first, &default, -1, [false, false]),
            (&default, &second, 1, [true, true]),
            (&default, &second, -1, [true, false]),
            (&default, &default, 1, [false, false]),
        ] {
            let (wanted, facts) = deployed_later(in_directory, on_machine, seconds);
            let is_refused = [Intent::Replace, Intent::Join].map(|intent| {
                let kept = Unconfirmed::of(&wanted, &facts, intent, false, &[]);
                kept.outdated_place(&wanted, &facts, intent, "DIR").is_some()
            });
            assert_eq!(is_refused, expected, "{variable} {} {seconds}", wanted.data_dir);
        }
    }
}
