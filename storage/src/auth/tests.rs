//! Changes, their errors, and the stored form. `store/apply/auth_tests.rs` compares decisions with a model.

use super::*;
use crate::error::{Denied, Rejected};

fn add_user(user: &str) -> AuthChange {
    AuthChange::UserAdd { user: user.into(), hash: Some(Secret::new(b"hash")) }
}

fn add_role(role: &str) -> AuthChange {
    AuthChange::RoleAdd { role: role.into() }
}

fn grant_role(user: &str, role: &str) -> AuthChange {
    let (user, role) = (user.into(), role.into());
    AuthChange::UserGrantRole { user, role }
}

fn grant(access: Access, key: &str, range_end: &str) -> AuthChange {
    let (key, range_end) = (key.into(), range_end.into());
    AuthChange::RoleGrantPermission { role: "r".into(), permission: Permission { access, key, range_end } }
}

fn enable() -> AuthChange {
    let token_key = Some(Secret::new(b"key"));
    AuthChange::Enable { token_key }
}

fn after(auth: Auth, changes: impl IntoIterator<Item = AuthChange>) -> Auth {
    let changed = |auth: Auth, change| auth.with(change).unwrap();
    changes.into_iter().fold(auth, changed)
}

fn enabled() -> Auth {
    let changes = [
        add_user(ROOT),
        grant_role(ROOT, ROOT),
        add_role("r"),
        grant(Access::Write, "a", "c"),
        enable(),
        add_user("u"),
        grant_role("u", "r"),
    ];
    after(Auth::default(), changes)
}

#[test]
fn the_stored_form_is_fixed_and_reads_back() {
    let stored = b"\x08\x01\x10\x07\x1a\x03key\
        \x22\x14\x0a\x04root\x12\x04hash\x1a\x04root\x22\x00\
        \x22\x0e\x0a\x01u\x12\x04hash\x1a\x01r\x22\x00\
        \x2a\x0d\x0a\x01r\x12\x08\x08\x01\x12\x01a\x1a\x01c\
        \x32\x02\x05\x06";
    assert_eq!(enabled().encoded()[..], stored[..]);
    assert_eq!(Auth::decode(stored), Some(enabled()));
    assert_eq!(Auth::decode(&[]), Some(Auth::default()));
}

#[test]
fn the_length_and_the_checksums_that_changes_keep_are_those_of_the_stored_form() {
    let (user, role) = (String::from("u"), String::from("r"));
    let many = (0..200).flat_map(|number| {
        let name = "n".repeat(number + 1);
        [add_user(&name), grant_role(&name, "r"), grant(Access::Read, &name, "")]
    });
    let changes = [add_role("r"), add_user(ROOT), grant_role(ROOT, ROOT), add_user("u")]
        .into_iter()
        .chain(many)
        .chain([
            enable(),
            AuthChange::DiscardTokenKey,
            AuthChange::UserChangePassword { user: user.clone(), hash: Secret::new(b"a longer hash") },
            grant_role("u", "r"),
            AuthChange::UserRevokeRole { user: user.clone(), role: role.clone() },
            AuthChange::UserDelete { user },
            AuthChange::RoleDelete { role },
            AuthChange::Disable,
        ]);
    let (mut auth, mut seen) = (Auth::default(), std::collections::BTreeSet::from([None]));
    assert_eq!((auth.encoded_len(), auth.checksums()), (0, None));
    for change in changes {
        auth = auth.with(change).unwrap();
        let read = Auth::decode(auth.encoded()).unwrap();
        assert_eq!((auth.encoded_len(), auth.checksums()), (auth.encoded().len(), read.checksums()));
        assert!(read == auth && seen.insert(auth.checksums()));
    }
}

#[test]
fn a_change_copies_and_encodes_no_other_user_or_role() {
    let before = enabled();
    let after = after(before.clone(), [add_user("v"), add_role("s"), grant_role("u", "s")]);
    assert!(std::ptr::eq(before.user(ROOT).unwrap(), after.user(ROOT).unwrap()));
    assert!(std::ptr::eq(before.role("r").unwrap(), after.role("r").unwrap()));
    assert!(after.checksums().is_some() && after.encoded.get().is_none());
}

#[test]
fn debug_output_has_no_secret() {
    let text = format!("{:?} {:?} {:?}", enabled(), add_user("u"), enable());
    assert!(text.contains("<secret>"), "{text}");
    for bytes in ["\"hash\"", "104, 97, 115, 104", "\"key\"", "107, 101, 121"] {
        assert!(!text.contains(bytes), "{text}");
    }
}

#[test]
fn credentials_end_with_the_password_the_user_or_the_switch() {
    let actor = Actor { name: "u".into(), revision: enabled().user("u").unwrap().valid_from };
    let decide = |changes: Vec<_>| after(enabled(), changes).rights(Some(&actor)).map(drop);
    let old = Err(Rejected::Denied(Denied::OldRevision));
    assert_eq!(decide(vec![add_role("other"), grant(Access::Read, "x", "")]), Ok(()));
    let (user, hash) = ("u".to_owned(), Secret::new(b"new"));
    assert_eq!(decide(vec![AuthChange::UserChangePassword { user, hash }]), old);
    assert_eq!(decide(vec![AuthChange::UserDelete { user: "u".into() }, add_user("u")]), old);
    assert_eq!(decide(vec![AuthChange::Disable, enable()]), old);
}

#[test]
fn a_grant_replaces_the_access_of_the_same_range_wherever_it_is_listed() {
    let auth = after(enabled(), [grant(Access::ReadWrite, "a", "d"), grant(Access::Read, "a", "d")]);
    let held: Vec<_> = auth.role("r").unwrap().permissions().iter().map(|held| held.access).collect();
    assert_eq!(held, [Access::Write, Access::Read]);
}

#[test]
fn names_and_the_total_size_are_bounded_and_shrinking_is_always_possible() {
    let denied = |auth: &Auth, change| auth.with(change).err();
    let long = "n".repeat(NAME_BYTES_MAX + 1);
    assert_eq!(denied(&enabled(), add_user(&long)), Some(Denied::NameTooLong.into()));
    assert_eq!(denied(&enabled(), add_role(&long)), Some(Denied::NameTooLong.into()));
    let half = |letter: &str| grant(Access::Read, &letter.repeat(STATE_BYTES_MAX / 2), "");
    let auth = after(enabled(), [half("x")]);
    assert_eq!(denied(&auth, half("y")), Some(Denied::TooLarge.into()));
    assert_eq!(denied(&auth, AuthChange::RoleDelete { role: "r".into() }), None);
}

/// Role `n` may read from key `n` up to key `n + 1`, except that role 700 grants nothing.
#[test]
fn checks_across_many_adjoining_roles_search_each_role_a_few_times() {
    const ROLES: usize = 1000;
    let key = |number: usize| format!("{number:04}").into_bytes();
    let changes = (0..ROLES).flat_map(|number| {
        let role = format!("r{number}");
        let permission = Permission { access: Access::Read, key: key(number), range_end: key(number + 1) };
        let grant = AuthChange::RoleGrantPermission { role: role.as_str().into(), permission };
        [Some(add_role(&role)), (number != 700).then_some(grant), Some(grant_role("u", &role))]
    });
    let auth = after(enabled(), changes.flatten());
    let coverage = || coverage::Coverage::new(&auth, "u", auth.user("u").unwrap(), coverage::Right::Read);
    let mut shared = coverage();
    for (first, end, is_covered) in [
        (0, 1, true),
        (0, 700, true),
        (0, 701, false),
        (700, 701, false),
        (701, ROLES, true),
        (701, ROLES + 1, false),
        (5, 2, true),
    ] {
        let mut fresh = coverage();
        for coverage in [&mut fresh, &mut shared] {
            assert_eq!(coverage.includes(&key(first), &key(end)), is_covered, "{first}..{end}");
        }
        assert!(fresh.lookups() < 4 * ROLES, "{first}..{end}: {}", fresh.lookups());
    }
    assert!(!shared.includes(&key(701), &[0]));
    for number in 0..ROLES {
        assert_eq!(shared.includes(&key(number), &[]), number != 700);
    }
    assert!(shared.lookups() < 4 * ROLES, "{}", shared.lookups());
}

/// Returns a state in which each of `users` has the roles `r0` to `r199`. Role `rN` may read the key `N`.
fn with_many_roles(users: &[String]) -> Auth {
    let mut changes = Vec::from_iter(users.iter().map(|user| add_user(user)));
    for number in 0..200 {
        let (role, key) = (format!("r{number}"), number.to_string().into_bytes());
        changes.push(add_role(&role));
        changes.extend(users.iter().map(|user| grant_role(user, &role)));
        let permission = Permission { access: Access::Read, key, range_end: Vec::new() };
        changes.push(AuthChange::RoleGrantPermission { role, permission });
    }
    after(enabled(), changes)
}

/// Checks a read of `key` often enough to merge the roles, and requires the same decision each time.
fn may_read(auth: &Auth, user: &str, key: &str) -> bool {
    let rights = auth.rights(Some(&Actor::named(user))).unwrap();
    let decisions = [(); 8].map(|()| rights.read(key.as_bytes(), &[]).is_ok());
    assert_eq!(decisions, [decisions[0]; 8]);
    decisions[0]
}

#[test]
fn merged_roles_serve_only_their_user_their_right_and_their_state() {
    let auth = with_many_roles(&["a".to_owned(), "b".to_owned()]);
    let (user, role) = ("b".to_owned(), "r99".to_owned());
    assert!(may_read(&auth, "b", "99"));
    let revoked = auth.with(AuthChange::UserRevokeRole { user, role }).unwrap();
    assert!(may_read(&revoked, "a", "99") && revoked.unions.bytes() > 0);
    assert!(!may_read(&revoked, "b", "99") && may_read(&auth, "b", "99"));
    let rights = revoked.rights(Some(&Actor::named("a"))).unwrap();
    assert!(rights.write(b"99", &[]).is_err());
    let granted = revoked.with(grant_role("b", "r99")).unwrap();
    assert!(may_read(&granted, "b", "99"));
    assert!(granted.only_adds_to(&revoked) && !granted.only_adds_to(&auth));
}

#[test]
fn the_memory_of_merged_roles_is_bounded() {
    let users = Vec::from_iter((0..20).map(|number| format!("user{number}")));
    let auth = with_many_roles(&users);
    for user in &users {
        assert!(may_read(&auth, user, "99") && !may_read(&auth, user, "200"));
    }
    assert!((100 << 10..=128 << 10).contains(&auth.unions.bytes()));
}

#[test]
fn granting_a_permission_can_take_one_away() {
    let auth = after(enabled(), [grant(Access::ReadWrite, "a", "")]);
    assert!(!auth.with(grant(Access::Write, "a", "")).unwrap().only_adds_to(&auth));
}
