//! Keys and values that look like kube-apiserver's, and the deletions that `put-back` and
//! `history --deletions` must handle alike for a snapshot and for an archive. The scripts in
//! `server/tests/kubernetes/` have a real kube-apiserver.

use std::process::Command;

use kelson_launcher::Member;

use crate::backup::data::Client;

const APP: &str = "/registry/configmaps/shop/app";
const NEIGHBOR: &str = "/registry/configmaps/shop/app-2";
const SHOP: &str = "/registry/namespaces/shop";
const CRD: &str = "/registry/apiextensions.k8s.io/customresourcedefinitions/widgets.example.com";
const WIDGET: &str = "/registry/example.com/widgets/shop/w";
const VOLUME: &str = "/registry/persistentvolumes/v";
const SECRET: &str = "/registry/secrets/shop/s";

/// Returns a built-in object of the API version `v1`. `name` has fewer than 100 bytes.
pub fn protobuf(name: &str, is_marked: bool) -> Vec<u8> {
    let field = |number: u8, content: &[u8]| [&[number << 3 | 2, content.len() as u8], content].concat();
    let mark = if is_marked { field(9, b"\x08\x01") } else { Vec::new() };
    let metadata = field(1, &[field(1, name.as_bytes()), mark].concat());
    [b"k8s\0".to_vec(), field(1, &field(1, b"v1")), field(2, &metadata)].concat()
}

/// Returns a custom object.
pub fn json(version: &str, name: &str, is_marked: bool) -> Vec<u8> {
    let mark = if is_marked { r#""deletionTimestamp":"2026-03-08T09:02:11Z","# } else { "" };
    format!(r#"{{"apiVersion":"{version}","kind":"Kind","metadata":{{{mark}"name":"{name}"}}}}"#).into_bytes()
}

/// The revisions of some deletions by mistake.
pub struct Incident {
    /// The last one before the mistakes.
    intact: i64,
    /// The changes that mark the CRD and the volume for deletion.
    pub crd_marked: i64,
    volume_marked: i64,
    pub last: i64,
    /// The lines that `--deletions` must list: revision, kind and key.
    pub deletions: Vec<String>,
}

impl Incident {
    /// Deletes a CRD with its object, a volume with a finalizer, a Secret, and a ConfigMap beside a changed
    /// neighbor.
    pub async fn write(member: &Member) -> Self {
        let client = Client::of(member).await;
        let definition = |name, is_marked| json("apiextensions.k8s.io/v1", name, is_marked);
        let mut intact = 0;
        for (key, value) in [
            (SHOP, protobuf("shop", false)),
            (CRD, definition("widgets", false)),
            (WIDGET, json("example.com/v1", "w", false)),
            ("/registry/example.com/widgetsets/shop/w", json("example.com/v1", "w", false)),
            (VOLUME, protobuf("v", false)),
            (APP, protobuf("app", false)),
            (NEIGHBOR, protobuf("old", false)),
            (SECRET, b"k8s:enc:aescbc:v1:key:1".to_vec()),
            ("/registry/secrets/shop/t", b"k8s:enc:aescbc:v1:key:2".to_vec()),
        ] {
            intact = client.put(key, &value, 0).await;
        }
        let crd_marked = client.put(CRD, &definition("widgets", true), 0).await;
        client.put(CRD, &definition("with another condition", true), 0).await;
        let volume_marked = client.put(VOLUME, &protobuf("v", true), 0).await;
        client.put(VOLUME, &protobuf("released", true), 0).await;
        let mut deletions =
            vec![format!("{crd_marked}\tUPDATE\t{CRD}"), format!("{volume_marked}\tUPDATE\t{VOLUME}")];
        for key in [WIDGET, CRD, VOLUME, SECRET, APP] {
            let revision = member.client().delete(key).await;
            deletions.push(format!("{revision}\tDELETE\t{key}"));
        }
        let last = client.put(NEIGHBOR, &protobuf("new", false), 0).await;
        Self { intact, crd_marked, volume_marked, last, deletions }
    }

    /// Undoes the incident with `put_back`, which returns the command with its file or URL.
    pub async fn undo(&self, member: &Member, put_back: impl Fn() -> Command) {
        let client = Client::of(member).await;
        let &Self { intact, crd_marked, volume_marked, .. } = self;
        let check = async |revision: i64, flags: &str, writes: bool, text: &str| {
            let before = client.keys_at(0).await;
            let line = format!("--endpoints {} --revision {revision} {flags}", member.client_url);
            let result = put_back().args(line.split_whitespace()).output().expect("it starts");
            let succeeded = result.status.success();
            let output = String::from_utf8_lossy(&[result.stdout, result.stderr].concat()).into_owned();
            assert!(output.contains(text), "{flags}: {output}");
            assert_eq!(client.keys_at(0).await != before, writes, "{flags}: {output}");
            assert_eq!(succeeded, writes || !flags.contains("--apply"), "{flags}: {output}");
            output
        };
        let was_terminating = format!("{CRD} was terminating then");
        for (revision, flags, refusal) in [
            (crd_marked, "--crd widgets.example.com", &*was_terminating),
            (crd_marked, "--prefix /registry/apiextensions.k8s.io/", &was_terminating),
            (volume_marked, &format!("--exact {VOLUME}"), "was terminating then"),
            (intact, &format!("--exact {APP} --exact {APP}-"), "does not have the key"),
            (intact, "--crd gadgets.example.com", "does not have the CRD gadgets.example.com"),
            (intact, "--crd widgets", "expected PLURAL.GROUP"),
            (intact, "--exact=", "cannot be empty"),
            (intact, &format!("--exact {APP} --namespace shop"), "exactly one of"),
            (intact, "", "exactly one of"),
            (intact, "--namespace shop --namespace web", "cannot be repeated"),
            (intact, "--prefix /a --prefix /b", "cannot be repeated"),
        ] {
            check(revision, &format!("{flags} --apply"), false, refusal).await;
        }
        for (revision, flags, warning) in [
            (intact, format!("--prefix {APP} --replace"), "and 1 more; --exact selects only that key"),
            (intact, format!("--exact {WIDGET}"), "widgets.example.com is not in the cluster"),
            (volume_marked, "--prefix /registry/persistentvolumes/".to_owned(), "will be deleted again: 1"),
        ] {
            check(revision, &flags, false, warning).await;
        }

        // A terminating namespace stops only a command whose objects are all in it, or that names one of
        // them.
        client.put(SHOP, &protobuf("shop", true), 0).await;
        check(
            intact,
            &format!("--exact {APP} --exact {VOLUME} --apply"),
            false,
            "shop is terminating in the cluster",
        )
        .await;
        check(intact, "--crd widgets.example.com", false, "shop is terminating in the cluster").await;
        check(intact, &format!("--exact {SHOP} --skip-existing --apply"), false, "would stay terminating")
            .await;
        check(intact, &format!("--exact {SHOP} --replace --apply"), true, "created 0 keys and replaced 1")
            .await;

        let output = check(intact, "--crd widgets.example.com --apply", true, "created 2 keys").await;
        assert!(output.contains(&format!("create\t{CRD}\ncreate\t{WIDGET}\ncreated")), "{output}");
        let flags = format!("--exact {APP} --exact {VOLUME} --replace --apply");
        let output = check(intact, &flags, true, "created 2 keys and replaced 0").await;
        assert_eq!(output.matches("warning").count(), 1, "{output}");
        check(intact, &format!("--exact {SECRET} --apply"), true, "as if it is encrypted").await;
        let output =
            check(intact, "--prefix /registry/ --skip-existing", false, "8 unchanged, 1 skipped").await;
        assert!(output.contains(&format!("skip\t{NEIGHBOR}\n")), "{output}");

        // A CRD that is stuck in its deletion stops only a command that writes one of its objects.
        client.put(CRD, &json("apiextensions.k8s.io/v1", "widgets", true), 0).await;
        let everything = "--prefix /registry/ --skip-existing --apply";
        member.client().delete(VOLUME).await;
        check(intact, everything, true, "created 1 keys").await;
        member.client().delete(WIDGET).await;
        check(intact, everything, false, "would stay terminating").await;
    }
}
