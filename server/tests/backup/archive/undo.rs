//! `kelson archive undo` against a model, and `history --by`.

use std::collections::BTreeMap;

use kelson_launcher::client::{between, delete, kv_pairs, put, request_op, text, with_metadata};
use kelson_launcher::{Member, client::Client};
use kelson_proto::etcdserverpb::request_op::Request;
use kelson_proto::etcdserverpb::{AuthUserAddRequest, AuthUserGrantRoleRequest, TxnRequest};
use kelson_storage::testing::Random;

use super::Archive;
use crate::backup::objects::protobuf;

const USERS: [&str; 3] = ["ann", "bob", "deployer"];

/// The number of random histories, each below a prefix of its own, and of transactions in each.
const HISTORIES: u64 = 40;
const STEPS: usize = 12;

type State = BTreeMap<String, String>;

struct Change {
    revision: i64,
    user: &'static str,
    key: String,
    /// `None` is a deletion.
    value: Option<String>,
}

fn set(state: &mut State, key: &str, value: Option<&String>) {
    match value {
        Some(value) => state.insert(key.to_owned(), value.clone()),
        None => state.remove(key),
    };
}

fn state_after<'a>(changes: impl IntoIterator<Item = &'a Change>) -> State {
    let mut state = State::new();
    for change in changes {
        set(&mut state, &change.key, change.value.as_ref());
    }
    state
}

/// Returns the state after an undo with `on_conflict` as its flag, or `None` if the command must fail.
fn model(history: &[Change], is_selected: impl Fn(&Change) -> bool, on_conflict: &str) -> Option<State> {
    history.iter().find(|change| is_selected(change))?;
    let mut state = state_after(history);
    let mut seen = Vec::new();
    for (place, first) in history.iter().enumerate() {
        if !is_selected(first) || seen.contains(&&first.key) {
            continue;
        }
        seen.push(&first.key);
        let old = state_after(&history[..place]).remove(&first.key);
        let is_conflict =
            (history[place..].iter()).any(|later| later.key == first.key && !is_selected(later));
        match on_conflict {
            _ if state.get(&first.key) == old.as_ref() => {}
            "" if is_conflict => return None,
            "--skip-conflicts" if is_conflict => {}
            _ => set(&mut state, &first.key, old.as_ref()),
        }
    }
    Some(state)
}

/// Turns auth on, and returns the token of each of [`USERS`].
async fn log_in_all(client: &Client) -> Vec<String> {
    for user in USERS {
        let addition = AuthUserAddRequest { name: user.into(), password: "p".into(), ..Default::default() };
        client.auth().user_add(addition).await.expect("a user");
        let grant = AuthUserGrantRoleRequest { user: user.into(), role: "root".into() };
        client.auth().user_grant_role(grant).await.expect("a grant");
    }
    client.enable_auth("p").await;
    let mut tokens = Vec::new();
    for user in USERS {
        tokens.push(client.log_in(user, "p").await.expect("a token"));
    }
    tokens
}

async fn write_history(client: &Client, tokens: &[String], prefix: &str, random: &mut Random) -> Vec<Change> {
    let mut history = Vec::new();
    for _ in 0..STEPS {
        let (user, first, state) = (random.place(USERS.len()), random.below(8), state_after(&history));
        let mut writes = Vec::new();
        for number in first..=first + random.below(2) {
            let key = format!("{prefix}{number}");
            // With few values, a key often returns to an earlier one.
            let value = "v".repeat(random.place(4));
            let is_deleted = state.contains_key(&key) && random.chance(1, 3);
            writes.push((key, (!is_deleted).then_some(value)));
        }
        let operation = |(key, value): &(String, Option<String>)| match value {
            Some(value) => request_op(Request::RequestPut(put(key, value))),
            None => request_op(Request::RequestDeleteRange(delete(key))),
        };
        let txn = TxnRequest { success: writes.iter().map(operation).collect(), ..Default::default() };
        let reply = client.kv().txn(with_metadata(txn, Some(("token", &tokens[user])))).await;
        let revision = reply.expect("a write").into_inner().header.expect("a header").revision;
        history.extend(writes.into_iter().map(|(key, value)| Change {
            revision,
            user: USERS[user],
            key,
            value,
        }));
    }
    history
}

async fn state_below(member: &Member, token: &str, prefix: &str) -> State {
    let request = with_metadata(between(prefix, &format!("{prefix}~")), Some(("token", token)));
    let reply = member.client().kv().range(request).await.expect("a range").into_inner();
    kv_pairs(&reply.kvs).iter().map(|kv| (text(&kv.key), text(&kv.value))).collect()
}

#[tokio::test]
async fn random_selections_of_random_histories_are_undone_as_in_the_model() {
    let scratch = tempfile::tempdir().unwrap();
    let archive = Archive::in_directory(scratch.path());
    let (member, _) = archive.single("m", &["--bcrypt-cost=4"]).await;
    let client = member.client();
    let tokens = log_in_all(&client).await;
    let mut random = Random::new(1);
    let mut histories = Vec::new();
    for number in 0..HISTORIES {
        histories.push(write_history(&client, &tokens, &format!("/{number}/"), &mut random).await);
    }
    let undo =
        |flags: &str| archive.run(&format!("undo --endpoints {} --user root:p {flags}", member.client_url));
    let (mut refusals, mut inverses) = (0, Vec::new());
    // The first command has to wait for the archive.
    for (number, history) in histories.iter().enumerate().rev() {
        let prefix = format!("/{number}/");
        let mut ends = [0; 2].map(|_| history[random.place(history.len())].revision);
        ends.sort_unstable();
        let users: Vec<_> = USERS.into_iter().filter(|_| random.chance(1, 2)).collect();
        let keys = format!("{prefix}{}", ["", "", "", "3"][random.place(4)]);
        let is_selected = |change: &Change| {
            (ends[0]..=ends[1]).contains(&change.revision)
                && (users.is_empty() || users.contains(&change.user))
                && change.key.starts_with(&keys)
        };
        let on_conflict = ["", "--skip-conflicts", "--replace"][random.place(3)];
        let by: String = users.iter().flat_map(|user| [" --by ", user]).collect();
        let flags = format!(
            "--prefix {keys} --from-revision {} --to-revision {}{by} {on_conflict}",
            ends[0], ends[1]
        );
        let (before, expected) = (state_after(history), model(history, is_selected, on_conflict));

        assert_eq!(undo(&flags).is_ok(), expected.is_some(), "{flags}");
        assert_eq!(state_below(&member, &tokens[0], &prefix).await, before, "{flags}");
        for _ in 0..2 {
            let output = undo(&format!("{flags} --apply"));
            assert_eq!(output.is_ok(), expected.is_some(), "{flags}: {output:?}");
            let state = state_below(&member, &tokens[0], &prefix).await;
            assert_eq!(&state, expected.as_ref().unwrap_or(&before), "{flags}: {output:?}");
            if let Some((_, inverse)) = output.unwrap_or_default().split_once("to revert this, undo ") {
                inverses.push((prefix.clone(), inverse.to_owned(), before.clone()));
            }
        }
        refusals += usize::from(expected.is_none());
    }
    assert!(refusals >= 5 && inverses.len() >= 10, "{refusals}, {}", inverses.len());
    for (prefix, inverse, before) in inverses {
        undo(&format!("{inverse} --apply")).unwrap();
        assert_eq!(state_below(&member, &tokens[0], &prefix).await, before, "{inverse}");
    }

    let by_bob = histories.iter().flatten().filter(|change| change.user == "bob");
    assert_eq!(archive.run("history --by bob").unwrap().lines().count(), by_bob.count());
    for times in ["--since 1hago", "--from-revision 2 --until 0sago"] {
        let error = undo(&format!("{times} --apply")).unwrap_err();
        assert!(error.contains("moves with the clock"), "{error}");
    }
    let error = undo("--since 2000-01-01T00:00:00Z --by bobb").unwrap_err();
    assert!(error.contains("the authors of those changes include ann, bob"), "{error}");
}

#[tokio::test]
async fn a_namespace_comes_back_as_it_was_before_its_mark() {
    let scratch = tempfile::tempdir().unwrap();
    let archive = Archive::in_directory(scratch.path());
    let (member, client) = archive.single("m", &[]).await;
    let (namespace, object) = ("/registry/namespaces/shop", "/registry/configmaps/shop/a");
    client.put(namespace, &protobuf("shop", false), 0).await;
    let intact = client.put(object, &protobuf("a", false), 0).await;
    client.put(namespace, &protobuf("shop", true), 0).await;
    client.put(object, &protobuf("a", true), 0).await;
    client.delete_prefix(object).await;
    client.delete_prefix(namespace).await;
    let undo =
        |name| archive.run(&format!("undo --endpoints {} --namespace {name} --apply", member.client_url));
    assert!(undo("web").unwrap_err().contains("has no deletion of /registry/namespaces/web"));
    assert!(undo("shop").unwrap().contains(&format!("at revisions {} to {}", intact + 1, intact + 4)));
    for (key, name) in [(namespace, "shop"), (object, "a")] {
        assert_eq!(member.client().get(key).await.unwrap().value, protobuf(name, false));
    }
}
