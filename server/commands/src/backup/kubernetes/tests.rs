//! The layout of the keys, the reader of the values, and the selection of `--deletions`.

use kelson_storage::key_value::KeyValue;
use proptest::prelude::*;
use proptest::sample::Index;
use proptest::test_runner::RngSeed;

use super::deletions::Deletions;
use super::keys::Root;
use super::testing::{check_value, json, protobuf};
use super::value::{Form, Phase, encryption_key};

#[test]
fn a_key_names_its_resource_its_namespace_and_its_definition() {
    const SHOP: &str = "namespaces/shop";
    const WIDGETS: &str = "apiextensions.k8s.io/customresourcedefinitions/widgets.example.com";
    let root = Root::new(b"/r".to_vec());
    let rooted = |key: &str| format!("/r/{key}").into_bytes();
    for (key, resource, containers) in [
        ("pods/shop/a", "pods/", &[SHOP][..]),
        ("services/specs/shop/a", "services/specs/", &[SHOP]),
        ("example.com/widgets/shop/a", "example.com/widgets/", &[SHOP, WIDGETS]),
        ("example.com/widgets/shop", "example.com/widgets/", &[WIDGETS]),
        ("minions/shop", "minions/", &[]),
        ("apiregistration.k8s.io/apiservices/v1.", "apiregistration.k8s.io/apiservices/", &[]),
        (WIDGETS, "apiextensions.k8s.io/customresourcedefinitions/", &[]),
        (SHOP, "namespaces/", &[]),
        ("a/b/shop/c/d", "a/", &[]),
        ("health", "", &[]),
    ] {
        let found: Vec<_> = root.containers_of(&rooted(key)).collect();
        assert_eq!(found, containers.iter().copied().map(rooted).collect::<Vec<_>>(), "{key}");
        assert_eq!(root.resource_of(&rooted(key)), rooted(resource), "{key}");
        assert_eq!(root.is_container(&rooted(key)), [SHOP, WIDGETS].contains(&key), "{key}");
    }
    assert_eq!(root.containers_of(b"/other/pods/shop/a").count(), 0);
}

#[test]
fn an_object_has_the_name_that_kubectl_uses() {
    let name = |key: &str| Root::new(b"/r".to_vec()).object_name(key.as_bytes());
    for (key, expected) in [
        ("/r/deployments/shop/web", "deployments.apps shop/web"),
        ("/r/services/specs/shop/web", "services shop/web"),
        ("/r/ingress/shop/web", "ingresses.networking.k8s.io shop/web"),
        ("/r/minions/n\x1b", "nodes n\\x1b"),
        ("/r/example.com/widgets/shop/w", "widgets.example.com shop/w"),
    ] {
        assert_eq!(name(key).as_deref(), Some(expected));
    }
    assert_eq!([name("/r/health"), name("/other/pods/shop/a")], [None, None]);
}

#[test]
fn both_prefixes_of_openshift_have_objects_of_its_namespaces() {
    for prefix in ["/kubernetes.io", "/openshift.io"] {
        let root = Root::new(prefix.into());
        assert_eq!(root.namespace_key(b"shop"), b"/kubernetes.io/namespaces/shop");
        assert_eq!(root.namespace_of(b"/openshift.io/routes/shop/web"), Some(&b"shop"[..]));
        assert_eq!(root.resource_of(b"/openshift.io/routes/shop/web"), b"/openshift.io/routes/");
        assert_eq!(root.namespace_of(b"/openshift.io/oauth/clients/console"), None);
    }
    assert!(!Root::new(b"/registry".to_vec()).contains(b"/openshift.io/routes/shop/web"));
}

#[test]
fn each_kind_of_value_has_its_form_and_phase() {
    let plain = |version: &str| Form::Plain(version.into());
    for (value, form, phase) in [
        (&b"k8s:enc:aescbc:v1:key1:a:b"[..], Form::Encrypted(b"aescbc:v1:key1"), Phase::Unreadable),
        (b"k8s:enc:kms:v2:vault:\x0a", Form::Encrypted(b"kms:v2:vault"), Phase::Unreadable),
        (b"k8s:enc:aescbc", Form::Unreadable, Phase::Unreadable),
        (b"\xd9\xd9\xf7\xa0", Form::Unreadable, Phase::Unreadable),
        (b"k8s\0\x0a\x7f", Form::Unreadable, Phase::Unknown),
        (b"k8s\0\x0a\x04\x0a\x02v1\x12\x01\xff", plain("v1"), Phase::Unknown),
        (br#"{"apiVersion":"a/v1","metadata":{"#, Form::Unreadable, Phase::Unknown),
        (br#" {"metadata":{},"apiVersion":"a\/v1"}"#, plain("a/v1"), Phase::Active),
        (br#"{"kind":"of another program"}"#, Form::Other, Phase::Unknown),
        (br#"[{"deletionTimestamp":1}]"#, Form::Other, Phase::Unknown),
        (b"", Form::Other, Phase::Unknown),
    ] {
        assert_eq!((Form::of(value), Phase::of(value)), (form, phase), "{}", value.escape_ascii());
    }
    assert_eq!(encryption_key(b"k8s:enc:aescbc:v1:key1:a:b"), Some(&b"k8s:enc:aescbc:v1:key1:"[..]));
}

#[test]
fn content_that_looks_like_a_mark_or_is_deeply_nested_changes_nothing() {
    check_value(b"\x0a\x0bTerminating");
    check_value(br#""phase":"Terminating""#);
    check_value(&protobuf("v1", true, b""));
    check_value(&br#"{"a":"#.repeat(20_000));
    // The tag that begins a group in protobuf.
    check_value(&[0x7b; 100_000]);
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

    #[test]
    fn any_content_and_any_corruption_of_an_object_is_read(
        content: Vec<u8>,
        is_marked: bool,
        edits in prop::collection::vec(any::<(Index, u8)>(), 0..3),
        cut: Index,
    ) {
        check_value(&content);
        for mut value in [protobuf("v1", is_marked, &content), json("v1", is_marked, &content)] {
            // A part of an object never has the opposite phase.
            let opposite = if is_marked { Phase::Active } else { Phase::Terminating };
            prop_assert_ne!(Phase::of(&value[..cut.index(value.len())]), opposite);
            for (place, byte) in &edits {
                *place.get_mut(&mut value) = *byte;
            }
            check_value(&value);
        }
    }
}

#[test]
fn only_the_first_mark_and_the_deletion_are_listed() {
    let (active, marked) = (json("v1", false, b""), protobuf("v1", true, b""));
    let mut deletions = Deletions::default();
    for (key, version, value, is_listed) in [
        ("a", 1, &active[..], false),
        ("a", 2, &marked, true),
        ("b", 7, &marked, true),
        ("a", 3, &marked, false),
        // `put-back --replace` has removed the mark.
        ("a", 4, &active, false),
        ("a", 5, &marked, true),
        ("a", 0, b"", true),
        ("a", 1, &marked, true),
        ("c", 1, b"k8s:enc:aescbc:v1:key1:", false),
    ] {
        let kv = KeyValue { key: key.as_bytes(), version, value, ..KeyValue::default() };
        assert_eq!(deletions.observe(&kv), is_listed, "{key} {version}");
    }
    assert_eq!(deletions.warning(), None);
    deletions.observe(&KeyValue {
        key: b"c",
        version: 2,
        value: b"k8s:enc:aescbc:v1:key1:",
        ..KeyValue::default()
    });
    assert!(deletions.warning().is_some());
}
