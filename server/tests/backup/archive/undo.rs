//! `kelson archive undo` against a model, its rules for leases and transactions, what it reads, and
//! `history --by`.

use std::collections::{BTreeMap, BTreeSet};

use kelson_launcher::client::{
    between, delete, delete_between, kv_pairs, put, put_leased, request_op, text, with_metadata,
};
use kelson_launcher::{Member, client::Client};
use kelson_proto::etcdserverpb::alarm_request::AlarmAction;
use kelson_proto::etcdserverpb::request_op::Request;
use kelson_proto::etcdserverpb::{self as pb, AuthUserAddRequest, AuthUserGrantRoleRequest, TxnRequest};
use kelson_storage::testing::Random;

use super::Archive;
use crate::backup::objects::protobuf;

const USERS: [&str; 3] = ["ann", "bob", "deployer"];

/// The number of random histories, each below a prefix of its own, and of requests in each.
const HISTORIES: u64 = 40;
const STEPS: usize = 12;

/// A lease that stays alive, and one that ends with its history.
const LIVE_LEASE: i64 = 100;
const ENDED_LEASE: i64 = 101;

/// A value and its lease.
type Stored = (String, i64);
type State = BTreeMap<String, Stored>;

#[derive(Clone, Copy, PartialEq)]
enum Kind {
    /// A transaction, or the deletion of a range that has one key.
    Named,
    /// The deletion of a range with several keys.
    Range,
    Revocation,
}

struct Change {
    revision: i64,
    user: &'static str,
    kind: Kind,
    key: String,
    /// `None` is a deletion.
    value: Option<Stored>,
}

/// The result of an undo that is not refused.
struct Undone {
    state: State,
    /// Whether a lease has kept a key from being undone.
    is_incomplete: bool,
}

fn set(state: &mut State, key: &str, value: Option<&Stored>) {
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

/// Whether none of the `later` changes of a key can be those of its `owner`.
fn is_damaged(owner: &str, later: &[&Change]) -> bool {
    let users: BTreeSet<_> =
        later.iter().filter(|change| change.kind != Kind::Range).map(|change| change.user).collect();
    users.len() <= 1 && !users.contains(owner) && later.iter().all(|change| change.kind != Kind::Revocation)
}

/// Returns the result of an undo with `on_conflict` as its flag, or `None` if the command must refuse.
fn model(
    history: &[Change],
    is_selected: impl Fn(&Change) -> bool,
    on_conflict: &str,
    is_exact: bool,
) -> Option<Undone> {
    history.iter().find(|change| is_selected(change))?;
    let (mut state, mut is_incomplete) = (state_after(history), false);
    let mut seen = Vec::new();
    for (place, first) in history.iter().enumerate() {
        if !is_selected(first) || seen.contains(&&first.key) {
            continue;
        }
        seen.push(&first.key);
        let earlier = history[..place].iter().rfind(|change| change.key == first.key);
        let later: Vec<_> = history[place..].iter().filter(|change| change.key == first.key).collect();
        let (old, present) = (earlier.and_then(|change| change.value.as_ref()), state.get(&first.key));
        let [old_lease, present_lease] = [old, present].map(|stored| stored.map_or(0, |(_, lease)| *lease));
        let is_free = old_lease == 0 && present_lease == 0;
        let is_damaged = old.is_some() && earlier.is_some_and(|change| is_damaged(change.user, &later));
        let is_conflict = later.iter().any(|change| !is_selected(change));
        match on_conflict {
            _ if old.map(|old| (&old.0, old.1 == 0))
                == present.map(|present| (&present.0, present.1 == 0)) => {}
            _ if old_lease == ENDED_LEASE => is_incomplete |= present.is_some(),
            _ if !is_free && !is_exact && !is_damaged => is_incomplete = true,
            "" if is_conflict => return None,
            "--skip-conflicts" if is_conflict => {}
            _ => set(&mut state, &first.key, old),
        }
    }
    Some(Undone { state, is_incomplete })
}

fn with_token<T>(message: T, token: &str) -> tonic::Request<T> {
    with_metadata(message, Some(("token", token)))
}

async fn grant(client: &Client, token: &str, id: i64) {
    client
        .lease()
        .lease_grant(with_token(pb::LeaseGrantRequest { id, ttl: 3600 }, token))
        .await
        .expect("a lease");
}

/// Raises or clears the alarm with which a full database refuses puts.
async fn set_alarm(client: &Client, token: &str, action: AlarmAction) {
    let alarm =
        pb::AlarmRequest { action: action.into(), member_id: 1, alarm: pb::AlarmType::Nospace.into() };
    client.maintenance().alarm(with_token(alarm, token)).await.expect("an alarm");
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

/// Each put takes one of `leases`. [`ENDED_LEASE`] ends with the history.
async fn write_history(
    client: &Client,
    tokens: &[String],
    prefix: &str,
    leases: &[i64],
    random: &mut Random,
) -> Vec<Change> {
    let mut history = Vec::new();
    grant(client, &tokens[0], ENDED_LEASE).await;
    for _ in 0..STEPS {
        let (user, first, state) = (random.place(USERS.len()), random.below(6), state_after(&history));
        let (mut writes, mut kind) = (Vec::new(), Kind::Named);
        let header = if random.chance(1, 5) {
            let (from, to) = (format!("{prefix}{first}"), format!("{prefix}{}", first + 4));
            writes.extend(state.range(from.clone()..to.clone()).map(|(key, _)| (key.clone(), None)));
            kind = if writes.len() > 1 { Kind::Range } else { kind };
            let reply = client.kv().delete_range(with_token(delete_between(&from, &to), &tokens[user])).await;
            reply.expect("a deletion").into_inner().header
        } else {
            for number in first..=first + random.below(2) {
                let key = format!("{prefix}{number}");
                // With few values, a key often returns to an earlier one.
                let value = ("v".repeat(random.place(4)), leases[random.place(leases.len())]);
                let is_deleted = state.contains_key(&key) && random.chance(1, 3);
                writes.push((key, (!is_deleted).then_some(value)));
            }
            let operation = |(key, value): &(String, Option<Stored>)| match value {
                Some((value, lease)) => {
                    request_op(Request::RequestPut(put_leased(key, value.clone(), *lease)))
                }
                None => request_op(Request::RequestDeleteRange(delete(key))),
            };
            let txn = TxnRequest { success: writes.iter().map(operation).collect(), ..Default::default() };
            client.kv().txn(with_token(txn, &tokens[user])).await.expect("a write").into_inner().header
        };
        let (revision, user) = (header.expect("a header").revision, USERS[user]);
        history.extend(writes.into_iter().map(|(key, value)| Change { revision, user, kind, key, value }));
    }
    let reply =
        client.lease().lease_revoke(with_token(pb::LeaseRevokeRequest { id: ENDED_LEASE }, &tokens[0])).await;
    let revision = reply.expect("a revocation").into_inner().header.expect("a header").revision;
    let ended = state_after(&history).into_iter().filter(|(_, (_, lease))| *lease == ENDED_LEASE);
    history.extend(ended.map(|(key, _)| Change {
        revision,
        user: USERS[0],
        kind: Kind::Revocation,
        key,
        value: None,
    }));
    history
}

async fn state_below(member: &Member, token: &str, prefix: &str) -> State {
    let request = with_token(between(prefix, &format!("{prefix}~")), token);
    let reply = member.client().kv().range(request).await.expect("a range").into_inner();
    kv_pairs(&reply.kvs).iter().map(|kv| (text(&kv.key), (text(&kv.value), kv.lease))).collect()
}

#[tokio::test]
async fn random_selections_of_random_histories_are_undone_as_in_the_model() {
    let scratch = tempfile::tempdir().unwrap();
    let archive = Archive::in_directory(scratch.path());
    let (member, _) = archive.single("m", &["--bcrypt-cost=4"]).await;
    let client = member.client();
    let tokens = log_in_all(&client).await;
    grant(&client, &tokens[0], LIVE_LEASE).await;
    let mut random = Random::new(1);
    let mut histories = Vec::new();
    let has_leases = |number: usize| number.is_multiple_of(2);
    for number in 0..HISTORIES as usize {
        let leases: &[_] =
            if has_leases(number) { &[0, LIVE_LEASE, LIVE_LEASE, LIVE_LEASE, ENDED_LEASE] } else { &[0] };
        histories.push(write_history(&client, &tokens, &format!("/{number}/"), leases, &mut random).await);
    }
    let undo =
        |flags: &str| archive.run(&format!("undo --endpoints {} --user root:p {flags}", member.client_url));
    let (mut refusals, mut inverses) = (0, Vec::new());
    let (mut restored_leases, mut incomplete_runs, mut runs_that_made_room) = (0, 0, 0);
    // The first command has to wait for the archive.
    for (number, history) in histories.iter().enumerate().rev() {
        let prefix = format!("/{number}/");
        // From here on, the old values come from the archive and not from the cluster.
        if number == histories.len() / 2 {
            let revision = histories[histories.len() - 1][0].revision;
            client
                .kv()
                .compact(with_token(pb::CompactionRequest { revision, physical: false }, &tokens[0]))
                .await
                .unwrap();
        }
        let mut ends = [0; 2].map(|_| history[random.place(history.len())].revision);
        ends.sort_unstable();
        let users: Vec<_> = USERS.into_iter().filter(|_| random.chance(1, 2)).collect();
        let is_exact = random.chance(1, 5);
        let (selector, keys) =
            if is_exact { ("--exact", format!("{prefix}3")) } else { ("--prefix", prefix.clone()) };
        let is_selected = |change: &Change| {
            (ends[0]..=ends[1]).contains(&change.revision)
                && (users.is_empty() || users.contains(&change.user))
                && change.key.starts_with(&keys)
        };
        let on_conflict = ["", "--skip-conflicts", "--replace"][random.place(3)];
        let by: String = users.iter().flat_map(|user| [" --by ", user]).collect();
        let flags = format!(
            "{selector} {keys} --from-revision {} --to-revision {}{by} {on_conflict}",
            ends[0], ends[1]
        );
        let (before, expected) = (state_after(history), model(history, is_selected, on_conflict, is_exact));
        let succeeds = expected.as_ref().is_some_and(|undone| !undone.is_incomplete);
        let after = expected.as_ref().map_or(&before, |undone| &undone.state);
        let puts: Vec<_> = after.iter().filter(|(key, stored)| before.get(*key) != Some(stored)).collect();

        assert_eq!(undo(&flags).is_ok(), succeeds, "{flags}");
        assert_eq!(state_below(&member, &tokens[0], &prefix).await, before, "{flags}");
        // A full database takes the deletions, and the command is repeated once it has room again.
        let is_full = !number.is_multiple_of(3);
        if is_full {
            set_alarm(&client, &tokens[0], AlarmAction::Activate).await;
            let error = undo(&format!("{flags} --apply")).err().unwrap_or_default();
            assert_eq!(error.contains("first free the space"), !puts.is_empty(), "{flags}: {error}");
            let mut halfway = before.clone();
            halfway.retain(|key, _| after.contains_key(key));
            assert_eq!(state_below(&member, &tokens[0], &prefix).await, halfway, "{flags}: {error}");
            runs_that_made_room += usize::from(halfway != before && !puts.is_empty());
            set_alarm(&client, &tokens[0], AlarmAction::Deactivate).await;
        }
        for _ in usize::from(is_full)..2 {
            let output = undo(&format!("{flags} --apply"));
            assert_eq!(output.is_ok(), succeeds, "{flags}: {output:?}");
            assert_eq!(&state_below(&member, &tokens[0], &prefix).await, after, "{flags}: {output:?}");
            if let Some((_, inverse)) = output.unwrap_or_default().split_once("to revert this, undo ")
                && !is_full
                && !has_leases(number)
            {
                inverses.push((prefix.clone(), inverse.to_owned(), before.clone()));
            }
        }
        refusals += usize::from(expected.is_none());
        restored_leases += puts.iter().filter(|(_, (_, lease))| *lease == LIVE_LEASE).count();
        incomplete_runs += usize::from(expected.is_some() && !succeeds);
    }
    let coverage = [refusals, inverses.len(), restored_leases, incomplete_runs, runs_that_made_room];
    assert!(coverage.iter().all(|count| *count >= 2), "{coverage:?}");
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

#[tokio::test]
async fn no_lock_comes_back_and_half_of_a_transaction_is_named() {
    let scratch = tempfile::tempdir().unwrap();
    let archive = Archive::in_directory(scratch.path());
    let (member, data) = archive.single("m", &[]).await;
    let client = member.client();
    client.grant_request(600, 0xab).await.unwrap();
    let leased = [
        ("/released/ab", ""),
        ("/resigned/ab", "a candidate"),
        ("/wiped/ab", ""),
        ("/wiped/web", "10.0.0.1"),
        ("/wiped/service/ab", "10.0.0.3"),
        ("/single", "10.0.0.2"),
        ("/registry/events/shop/e", ""),
    ];
    for (key, value) in leased {
        data.put(key, value.as_bytes(), 0xab).await;
    }
    client.run(vec![Request::RequestPut(put_leased("/wiped/leader/ab", "a candidate", 0xab))]).await.unwrap();
    let first = client.delete("/released/ab").await;
    client.run(vec![Request::RequestDeleteRange(delete("/resigned/ab"))]).await.unwrap();
    for prefix in ["/wiped/", "/single", "/registry/"] {
        data.delete_prefix(prefix).await;
    }
    let transfer = ["/accounts/a", "/accounts/b"].map(|key| Request::RequestPut(put(key, "1")));
    client.run(transfer.to_vec()).await.unwrap();
    let transfer = client.put("/accounts/a", "2").await - 1;

    let undo = |flags: &str| {
        archive.run(&format!("undo --endpoints {} --from-revision {first} {flags}", member.client_url))
    };
    // The archive does not have the deletions yet, and only it shows that one was of a range.
    assert!(undo("--prefix /wiped/w").unwrap().contains("would create 1 keys"));
    assert!(undo("--prefix /registry/ --apply").unwrap().contains("\tKubernetes keeps it only for a while"));
    for (flags, left) in
        [("--prefix /wiped/", 2), ("--prefix /single", 1), ("--exact /released/ab --exact /resigned/ab", 2)]
    {
        let error = undo(&format!("{flags} --apply")).unwrap_err();
        assert!(error.contains(&format!("were left as they are: {left};")), "{flags}: {error}");
    }
    undo("--exact /single --apply").unwrap();
    for (key, _) in leased {
        let expected = ["/wiped/web", "/wiped/service/ab", "/single"].contains(&key).then_some(0xab);
        assert_eq!(client.get(key).await.map(|kv| kv.lease), expected, "{key}");
    }

    let torn = format!("delete\t/accounts/b\tonly a part of the transaction at revision {transfer}\n");
    for (flags, is_torn) in [
        ("--prefix /accounts/ --skip-conflicts", true),
        ("--exact /accounts/b", true),
        ("--prefix /accounts/ --replace", false),
    ] {
        let plan = undo(&format!("--to-revision {transfer} {flags}")).unwrap();
        assert_eq!(plan.contains(&torn), is_torn, "{flags}: {plan}");
    }
}

/// The files that a command must not need are corrupted.
#[tokio::test]
async fn only_the_files_that_the_selection_needs_are_read() {
    let scratch = tempfile::tempdir().unwrap();
    let archive = Archive::in_directory(scratch.path());
    let mut members = crate::backup::member::cluster::<1>(scratch.path(), "m");
    crate::backup::member::start_all(&mut members, &crate::backup::tools::kelson(), &[]).await;
    for key in ["/updated", "/deleted"] {
        members[0].client().put(key, "old").await;
    }
    members[0].stop().await;
    archive.start(&mut members, &[]).await;
    members[0].logs("archived a base").await;
    let client = members[0].client();
    let corrupt = |path: &std::path::PathBuf| std::fs::write(path, "corrupt").unwrap();
    archive.files("/log/").iter().for_each(corrupt);
    let (base, whole_base) =
        archive.files("/base/").pop().map(|path| (path.clone(), std::fs::read(path).unwrap())).unwrap();
    corrupt(&base);

    let first = client.put("/updated", "new").await;
    let last = client.delete("/deleted").await;
    let undo = |flags: &str| {
        archive.run(&format!("undo --endpoints {} --from-revision {first} {flags}", members[0].client_url))
    };
    assert_eq!(undo("").unwrap().matches("+ old").count(), 2);
    archive.reaches(last).await;
    assert_eq!(undo("").unwrap().matches("+ old").count(), 2);

    client.compact(last).await.unwrap();
    assert!(undo("--exact /updated").unwrap_err().contains("/base/"));
    std::fs::write(base, whole_base).unwrap();
    assert!(undo("--exact /updated").unwrap().contains("+ old"));
    assert!(undo("--exact /deleted").unwrap_err().contains("/log/"));
}
