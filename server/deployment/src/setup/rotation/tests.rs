//! Tests of a rotation's changes to the directory. `e2e/cluster/test_operations.py` runs rotations on
//! members.

use rcgen::{KeyPair, PublicKeyData};

use super::*;
use crate::setup::testing::{run, try_run};

/// Checks that each certificate of `stems` belongs to its key, and that every bundle of its CA accepts it.
fn assert_usable(directory: &Directory, ca: &str, stems: &[&str]) {
    for stem in stems {
        let chain = Certificate::read_all(directory, &format!("{stem}.crt")).unwrap();
        let key = KeyPair::from_pem(&directory.read_text(&format!("{stem}.key")).unwrap()).unwrap();
        assert_eq!(chain[0].parsed().public_key().raw, key.subject_public_key_info(), "{stem}");
        for path in bundles(directory, ca).unwrap() {
            let bundle = Certificate::read_all(directory, &path).unwrap();
            assert!(bundle.iter().any(|issuer| chain[0].names_issuer(issuer)), "{path} refuses {stem}");
        }
    }
}

#[test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow: run cargo test-all")]
fn a_rotation_that_is_cut_off_between_any_two_files_ends_with_new_keys_and_keeps_the_old() {
    const KEYS: [&str; 6] = ["peer-ca", "client-ca", "root", "app", "m1/peer", "m1/server"];
    for files_written in 0.. {
        let scratch = tempfile::tempdir().unwrap();
        let (root, mut was_never_cut) = (scratch.path(), true);
        let open = || Directory::open(root).unwrap();
        for line in ["init m1=10.0.0.1", "client app", "client gone", "revoke gone"] {
            run(root, line);
        }
        std::fs::copy(root.join(".revoked/gone.1/gone.crt"), root.join("gone.crt")).unwrap();
        let keys =
            |place: &str| KEYS.map(|stem| std::fs::read(root.join(format!("{place}{stem}.key"))).unwrap());
        let old_keys = keys("");

        let mut rotation = Rotation { number: 1, stage: Stage::Bundles };
        while rotation.stage != Stage::Done {
            let mut directory = open();
            rotation.plan(&mut directory).unwrap();
            was_never_cut &= directory.commit_first(files_written).unwrap();
            let mut directory = open();
            rotation.plan(&mut directory).unwrap();
            directory.commit().unwrap();

            assert!(try_run(root, "renew").unwrap_err().to_string().contains("being replaced"));
            let mut directory = open();
            rotation.plan(&mut directory).unwrap();
            assert!(!directory.has_changes(), "{:?} is planned twice", rotation.stage);
            assert_usable(&directory, PEER_CA, &["m1/peer"]);
            assert_usable(&directory, CLIENT_CA, &["root", "app", "m1/server"]);
            // A further member gets its certificates from the same CAs as the others.
            for (ca, file) in [(PEER_CA, "m1/peer.crt"), (CLIENT_CA, "m1/server.crt")] {
                let chain = Certificate::read_all(&directory, file).unwrap();
                assert!(Authority::read(&directory, ca).unwrap().has_issued(&chain[0]));
            }
            rotation.advance(&mut directory).unwrap();
            assert!(directory.commit_first(1).is_ok());
        }

        assert_eq!(keys(".rotations/1/former/"), old_keys);
        assert!(keys("").iter().all(|key| !old_keys.contains(key)));
        let directory = open();
        assert!(Rotation::unfinished(&directory).unwrap().is_none());
        assert_eq!(Rotation::bundles_with_other_cas(&directory).unwrap(), [""; 0]);
        assert_eq!(rotation.new_clients(&directory).unwrap(), ["app", "root"]);
        assert_eq!(directory.read("client-ca.crl").unwrap(), directory.read("m1/client-ca.crl").unwrap());
        assert_eq!(Revoked::read(&directory).unwrap().count(), 0);
        if was_never_cut {
            break;
        }
    }
}

#[test]
fn during_the_pause_a_returned_certificate_gets_a_successor_and_a_partial_copy_is_refused() {
    let scratch = tempfile::tempdir().unwrap();
    let (root, aside) = (scratch.path().join("cluster"), scratch.path().join("away.crt"));
    let open = || Directory::open(&root).unwrap();
    run(&root, "init m1=10.0.0.1");
    run(&root, "client away");
    std::fs::rename(root.join("away.crt"), &aside).unwrap();
    std::fs::remove_file(root.join("away.key")).unwrap();

    let mut directory = open();
    let server = directory.read("m1/server.crt").unwrap();
    let rotation = Rotation::begin(&mut directory, Stage::Applications).unwrap();
    assert_ne!(directory.read("m1/server.crt").unwrap(), server, "it could expire during the pause");
    assert_eq!(rotation.new_clients(&directory).unwrap(), ["root"]);
    directory.commit().unwrap();

    std::fs::rename(&aside, root.join("away.crt")).unwrap();
    let mut directory = open();
    rotation.plan(&mut directory).unwrap();
    assert_eq!(rotation.new_clients(&directory).unwrap(), ["away", "root"]);
    assert_usable(&directory, CLIENT_CA, &["away"]);
    drop(directory);

    std::fs::remove_dir_all(root.join(".rotations")).unwrap();
    let refusal = Rotation::check_nothing_is_lost(&open()).unwrap_err().to_string();
    assert!(refusal.contains("unfinished rotation"), "{refusal}");
}

#[test]
fn an_unreadable_bundle_is_not_taken_for_one_without_other_cas() {
    let scratch = tempfile::tempdir().unwrap();
    run(scratch.path(), "init m1=10.0.0.1");
    let bundle = scratch.path().join("m1/peer-ca.crt");
    std::fs::remove_file(&bundle).unwrap();
    std::fs::create_dir(&bundle).unwrap();
    assert!(Rotation::bundles_with_other_cas(&Directory::open(scratch.path()).unwrap()).is_err());
}

#[test]
fn a_client_whose_files_have_left_the_directory_still_counts_unless_it_is_revoked() {
    let scratch = tempfile::tempdir().unwrap();
    let root = scratch.path();
    for line in ["init m1=10.0.0.1", "client app", "client moved", "client gone", "revoke gone"] {
        run(root, line);
    }
    for file in ["moved.crt", "moved.key"] {
        std::fs::remove_file(root.join(file)).unwrap();
    }
    let rotation = Rotation { number: 1, stage: Stage::Applications };
    let mut directory = Directory::open(root).unwrap();
    rotation.plan(&mut directory).unwrap();
    directory.commit().unwrap();
    let names = rotation.client_names(&Directory::open(root).unwrap()).unwrap();
    assert_eq!(Vec::from_iter(names), ["app", "moved", "root"]);
}
