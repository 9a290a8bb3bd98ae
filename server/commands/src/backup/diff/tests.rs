//! The differences of text, and of objects in each form. `e2e/kubernetes/history.sh` has real objects.

use prost::encoding::{WireType, encode_key, encode_varint};
use serde_json::{Value, json};

use super::*;
use crate::backup::kubernetes::testing::field;

const KEY: &[u8] = b"/registry/secrets/shop/s";

fn render(old: Option<&[u8]>, new: Option<&[u8]>) -> String {
    indented(&lines(KEY, old, new, Secrecy::default()), LINES_MAX)
}

fn number(tag: u32, value: u64) -> Vec<u8> {
    let mut field = Vec::new();
    encode_key(tag, WireType::Varint, &mut field);
    encode_varint(value, &mut field);
    field
}

fn entry(tag: u32, key: &str, value: &str) -> Vec<u8> {
    field(tag, &[field(1, key.as_bytes()), field(2, value.as_bytes())].concat())
}

fn built_in(version: &str, kind: &str, fields: &[Vec<u8>]) -> Vec<u8> {
    let type_meta = [field(1, version.as_bytes()), field(2, kind.as_bytes())].concat();
    [b"k8s\0".to_vec(), field(1, &type_meta), field(2, &fields.concat())].concat()
}

fn custom(spec: Value) -> String {
    json!({"apiVersion": "example.com/v1", "kind": "Widget", "spec": spec}).to_string()
}

fn shown(old: impl AsRef<[u8]>, new: impl AsRef<[u8]>) -> String {
    render(Some(old.as_ref()), Some(new.as_ref())).replace("    ", "")
}

#[test]
fn text_is_shown_by_its_lines_and_other_values_by_their_sizes() {
    assert_eq!(shown("a: 1\nb: 2\n", "a: 1\nb: né\n"), "  a: 1\n- b: 2\n+ b: né\n");
    assert_eq!(shown(b"abc\0", "on"), "- (4 bytes, not text)\n+ on\n");
    assert_eq!(shown("", b"\xff"), "- (empty)\n+ (1 bytes, not text)\n");
    assert_eq!(render(None, Some(b"on")), "    + on\n");
    assert!(shown("on", "on\n").ends_with("a line break)\n"));
}

#[test]
fn a_value_cannot_control_the_terminal_or_forge_a_line() {
    assert_eq!(shown("a", "\x1b[2J"), "- a\n+ (4 bytes, not text)\n");
    assert_eq!(
        render(None, Some("\u{202e}a\rb\ndelete\t/k".as_bytes())),
        "    + \\u{202e}a\\rb\n    + delete\\t/k\n"
    );
}

#[test]
fn a_large_value_is_cut_and_still_shows_its_difference() {
    let long = |middle| format!("{0}{middle}{0}", "x".repeat(100_000));
    let diff = shown(long("old"), long("new"));
    assert!(diff.len() < 1000 && diff.contains("xoldx") && diff.contains("xnewx"), "{diff}");
    let diff = shown("a\n".repeat(100), "b\n".repeat(100));
    assert!(diff.ends_with("(further lines: 160)\n"), "{diff}");
}

#[test]
fn a_built_in_object_shows_its_fields_by_name_and_newer_ones_by_number() {
    let deployment = |replicas, image: &str, newer: &str| {
        let container = [field(1, b"web"), field(2, image.as_bytes())].concat();
        let template = field(2, &field(2, &container));
        let spec = [number(1, replicas), field(3, &template), field(999, &field(1, newer.as_bytes()))];
        built_in("apps/v1", "Deployment", &[field(2, &spec.concat())])
    };
    let (old, new) = (deployment(3, "web:1.24", "a"), deployment(0, "web:1.25", "b"));
    let expected = "spec.#999.#1: \"a\" -> \"b\"\nspec.replicas: 3 -> 0\n\
                    spec.template.spec.containers[web].image: \"web:1.24\" -> \"web:1.25\"\n";
    assert_eq!(shown(&old, &new), expected);
    assert_eq!(shown(&old, [b"\0k8s\0\0\0\0\0", &new[..]].concat()), expected);

    let future = built_in("future/v9", "Thing", &[field(1, &field(1, b"name")), field(2, &number(1, 7))]);
    let created = render(None, Some(&future));
    assert!(created.contains("+ #2.#1: 7\n") && created.contains("+ metadata.name: \"name\"\n"), "{created}");
    assert_eq!(
        shown("k8s:enc:a:b:c:\0", "k8s:enc:a:b:c:\0\0"),
        "- (15 bytes, not text)\n+ (16 bytes, not text)\n"
    );
}

#[test]
fn items_are_matched_by_their_names_and_long_texts_by_their_lines() {
    let old =
        custom(json!({"env": [{"name": "a", "v": 1}, {"name": "b"}], "text": "x\ny\n", "a.b": [1], "m": {}}));
    let new = custom(
        json!({"env": [{"name": "c"}, {"name": "b"}, {"name": "a", "v": 2}], "text": "x\nz\n", "a.b": [1, 2]}),
    );
    let expected = [
        r#"spec["a.b"]: [1] -> [1,2]"#,
        "spec.env[a].v: 1 -> 2",
        r#"spec.env[c].name: (none) -> "c""#,
        r#"spec.env (order): ["a","b"] -> ["b","a"]"#,
        "spec.m: {} -> (none)",
        "spec.text:",
        "    x",
        "  - y",
        "  + z",
    ];
    assert_eq!(lines(KEY, Some(old.as_bytes()), Some(new.as_bytes()), Secrecy::default()), expected);
}

#[test]
fn the_strings_of_an_object_stay_text() {
    let hostile = "\x1b[2J\u{9b}\u{202e}\ndelete\t/k";
    let object = |end: &str| custom(json!({hostile: [{"name": hostile, "v": format!("{hostile}{end}")}]}));
    let (old, new) = (object("a"), object("b"));
    for (old, new) in [(Some(old.as_bytes()), Some(new.as_bytes())), (None, Some(new.as_bytes()))] {
        let lines = lines(KEY, old, new, Secrecy::default());
        assert!(
            !lines.is_empty() && !lines.concat().contains(['\x1b', '\u{9b}', '\u{202e}', '\n', '\t']),
            "{lines:?}"
        );
    }
    assert!(
        !Secrecy::default().describe(KEY, new.as_bytes()).unwrap().contains(['\x1b', '\u{9b}', '\u{202e}'])
    );
}

#[test]
fn a_secret_shows_only_which_of_its_keys_have_changed() {
    const APPLIED: &str = "kubectl.kubernetes.io/last-applied-configuration";
    let secret = |password: &str| {
        let data =
            [entry(2, "password", password), entry(2, "user", "hunter"), field(99, password.as_bytes())];
        built_in("v1", "Secret", &[field(1, &entry(12, APPLIED, password)), data.concat()])
    };
    let (old, new) = (secret("hunter1"), secret("hunter2"));
    let changed = ["#99", "data.password", &format!("metadata.annotations[\"{APPLIED}\"]")];
    assert_eq!(
        shown(&old, &new),
        changed.map(|path| format!("{path}: (hidden) -> (hidden, changed)\n")).concat()
    );

    let in_json =
        br#"{"apiVersion":"v1","kind":"Secret","data":{"a":"aHVudGVy"},"stringData":{"b":"hunter"}}"#;
    let other = custom(json!({}));
    let secrets = [&new[..], in_json, &in_json[..in_json.len() - 1]];
    for secret in secrets {
        assert!(Secrecy::default().hides(KEY, secret));
        let mut output = Secrecy::default().describe(KEY, secret).unwrap();
        for counterpart in [None, Some(&old[..]), Some(b"text"), Some(other.as_bytes())] {
            output += &(render(Some(secret), counterpart) + &render(counterpart, Some(secret)));
        }
        assert!(!output.contains("hunter") && !output.contains("aHVudGVy"), "{output}");
    }
    assert!(
        Secrecy::default().hides(b"/any/key", &new) && !Secrecy::default().hides(KEY, b"another program's")
    );
    let revealed = lines(KEY, Some(&old), Some(&new), Secrecy { show_secrets: true });
    assert!(
        revealed.contains(&r#"data.password: "aHVudGVyMQ==" -> "aHVudGVyMg==""#.to_owned()),
        "{revealed:?}"
    );
}

#[test]
fn a_manager_is_named_only_if_the_change_has_stamped_its_entry_alone() {
    let object = |entries: &[(&str, u8)]| {
        let entries = entries
            .iter()
            .map(|(name, second)| json!({"manager": name, "time": format!("1970-01-01T00:00:0{second}Z")}));
        let object = json!({"apiVersion": "v1", "metadata": {"managedFields": entries.collect::<Value>()}});
        Object::of(object.to_string().as_bytes()).unwrap()
    };
    let old = object(&[("helm", 1), ("controller", 2)]);
    assert_eq!(old.json, json!({"apiVersion": "v1", "metadata": {}}));
    for (new, manager) in [
        (&[("helm", 1), ("controller", 2), ("edit", 2)][..], Some("edit")),
        (&[("helm", 3), ("controller", 2)], Some("helm")),
        (&[("helm", 1), ("controller", 2)], None),
        (&[("helm", 3), ("controller", 3)], None),
        (&[("helm", 1), ("controller", 1)], None),
    ] {
        assert_eq!(object(new).manager_since(&old), manager, "{new:?}");
    }
    let created = object(&[("helm", 1)]);
    assert_eq!(
        [created.creator(2000), created.creator(60_000), old.creator(2000)],
        [Some("helm"), None, None]
    );
}

#[test]
fn deep_nesting_ends_in_bytes() {
    let nested = (0..2000).fold(vec![0xff], |inner, _| field(2, &inner));
    assert!(render(None, Some(&built_in("future/v9", "Thing", &[nested]))).contains("#2.#2"));
}
