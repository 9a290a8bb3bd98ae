//! [`Trials`]: gives a member the users, watchers and leases of a shape, and measures one request.

use std::collections::BTreeSet;

use futures::{FutureExt, StreamExt};
use kelson_member::testing::WatchResponses;
use kelson_proto::etcdserverpb as pb;
use kelson_storage::auth::{Access, AuthChange, Permission, ROOT};
use kelson_storage::command::Command;
use kelson_storage::disk::DiskSpace;
use pb::request_op::Request;
use prost::Message;

use crate::member::{Call, Member};
use crate::meter::{Cost, Meter};
use crate::requests::{Generator, Size, txn};
use crate::shape::Dimension::*;
use crate::shape::{Shape, Workload};

/// The role that covers the keys of all requests and watchers. Its name sorts after those of all others.
const OWN_ROLE: &str = "writer";

/// A member, and what has been set up on it.
pub struct Trials {
    member: Member,
    count: i64,
    users: BTreeSet<String>,
    /// The users who have made requests since the last change of auth.
    active_users: BTreeSet<String>,
    leases: usize,
    /// The stream of the watchers of other keys, with their user and their number.
    watchers: Option<((String, usize), WatchResponses)>,
}

impl Trials {
    pub async fn start() -> Self {
        let member = Member::start(DiskSpace::new(1 << 40, 1 << 40)).await;
        member.change_auth(role(OWN_ROLE, ["/own/".to_owned()])).await;
        Self {
            member,
            count: 0,
            users: BTreeSet::new(),
            active_users: BTreeSet::new(),
            leases: 0,
            watchers: None,
        }
    }

    /// Measures one request on keys of its own, from its encoded form to its response and its events.
    pub async fn run(&mut self, workload: &Workload, shape: &Shape) -> (Cost, Size) {
        self.count += 1;
        let changes_auth = matches!(workload, Workload::RoleAdd | Workload::RoleDelete);
        let user = self.user(shape).await;
        self.set_leases(shape.size(Leases)).await;
        self.set_watchers(if changes_auth { &user } else { ROOT }, shape.size(Watchers)).await;
        let (member, prefix) = (&self.member, format!("/own/{:05}/", self.count));
        let (setup, call, mut size) =
            Generator::new(shape, &prefix, self.count, member.revision()).generate(workload);
        member.apply(setup).await;
        let mut listeners = member.watch(&user, vec![prefix; shape.size(Listeners)]).await;
        member.settle().await;

        let (logged_bytes, meter) = (member.logged_bytes(), Meter::start());
        size.response_bytes = member.call(if changes_auth { ROOT } else { &user }, &call).await.unwrap();
        member.settle().await;
        let cost = meter.stop(member.logged_bytes() - logged_bytes);

        while let Some(Some(response)) = listeners.next().now_or_never() {
            assert!(!response.canceled);
            size.items += response.events.len() as u64;
            size.response_bytes += response.encoded_len() as u64;
        }
        if changes_auth {
            self.active_users.clear();
        }
        (cost, size)
    }

    /// Returns the user of `shape`, who has made requests before. The first requests after a change of auth
    /// pay for merging the user's roles.
    async fn user(&mut self, shape: &Shape) -> String {
        let (roles, intervals) = (shape.size(Roles), shape.size(Intervals));
        let user = format!("{roles}x{intervals}");
        if self.users.insert(user.clone()) {
            let mut changes = vec![AuthChange::UserAdd { user: user.clone(), hash: None }];
            let mut names = Vec::from_iter((0..roles).map(|number| format!("tenant-{user}-{number}")));
            for name in &names {
                changes.extend(role(name, (0..intervals).map(|number| format!("/{name}/{number}/"))));
            }
            names.push(OWN_ROLE.to_owned());
            changes
                .extend(names.into_iter().map(|role| AuthChange::UserGrantRole { user: user.clone(), role }));
            self.member.change_auth(changes).await;
            self.active_users.clear();
        }
        if self.active_users.insert(user.clone()) {
            let delete =
                pb::DeleteRangeRequest { key: "/own/absent".into(), prev_kv: true, ..Default::default() };
            let deletes = txn(vec![Request::RequestDeleteRange(delete); 4 * (intervals + 1)]);
            self.member.call(&user, &Call::of("KV/Txn", &deletes)).await.unwrap();
        }
        user
    }

    /// Grants or revokes leases with negative ids, until there are `count` of them.
    async fn set_leases(&mut self, count: usize) {
        let (old, id) = (std::mem::replace(&mut self.leases, count), |number| -1 - number as i64);
        let grants = (old..count).map(|number| Command::LeaseGrant { id: id(number), ttl: 1_000_000 });
        let revocations =
            (count..old).map(|number| Command::LeaseRevoke { id: id(number), expiry_term: None });
        self.member.apply(grants.chain(revocations)).await;
    }

    async fn set_watchers(&mut self, user: &str, count: usize) {
        let wanted = (user.to_owned(), count);
        if self.watchers.as_ref().is_none_or(|(present, _)| *present != wanted) {
            let prefixes = (0..count).map(|number| format!("/own/quiet/{number}/"));
            self.watchers = Some((wanted, self.member.watch(user, prefixes).await));
        }
    }
}

/// Returns the changes that add a role which may read and write `prefixes`.
fn role(name: &str, prefixes: impl IntoIterator<Item = String>) -> Vec<AuthChange> {
    let grants = prefixes.into_iter().map(|prefix| AuthChange::RoleGrantPermission {
        role: name.to_owned(),
        permission: Permission {
            access: Access::ReadWrite,
            range_end: format!("{prefix}~").into(),
            key: prefix.into(),
        },
    });
    [AuthChange::RoleAdd { role: name.to_owned() }].into_iter().chain(grants).collect()
}
