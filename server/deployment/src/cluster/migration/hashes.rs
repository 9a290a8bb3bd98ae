//! Compares the hashes of etcd's members, and picks the one that Kelson must have too.

use std::cell::RefCell;

use anyhow::{Context, bail};
use futures::FutureExt;

use super::fleet::Fleet;
use crate::host_migration::protocol::Request;
use kelson_commands::migration::check_adoption::{Hash, hashes};

/// Has each member hash its data, one at a time, because that delays the member's writes. Returns a hash
/// that two scans have given, unless compactions have kept that from happening.
pub(super) fn of_etcd(fleet: &mut Fleet) -> anyhow::Result<Option<Hash>> {
    let ids: Vec<_> = fleet.states().filter_map(|state| Some(state.data?.member_id)).collect();
    let sites = RefCell::new(&mut fleet.sites);
    let answers = RefCell::new(Vec::new());
    let ask = |id: u64, revision: i64| {
        let mut sites = sites.borrow_mut();
        let site = sites
            .iter_mut()
            .find(|site| site.is(|state| state.data.is_some_and(|data| data.member_id == id)))?;
        let answer = site.agent().and_then(|agent| agent.ask::<Hash>(Request::Hash(revision)));
        let hash = answer.as_ref().ok().copied();
        answers.borrow_mut().push(answer.with_context(|| site.name.clone()));
        hash
    };
    if let [only] = ids[..] {
        // A compaction can disturb a single scan of etcd 3.4 or 3.5, so scan twice. `ask` records both
        // hashes.
        ask(only, 0).and_then(|hash| ask(only, hash.revision));
    } else {
        let comparison = hashes::compare(&ids, async |id, revision| ask(id, revision));
        if let Some(difference) = comparison.now_or_never().expect("no request waits").difference {
            bail!(difference);
        }
    }
    let (hashes, failures): (Vec<_>, Vec<_>) = answers.into_inner().into_iter().partition(Result::is_ok);
    if let (true, Some(Err(cause))) = (hashes.is_empty(), failures.into_iter().next()) {
        bail!("no member returned its hash ({cause:#}). The credentials must be those of the root user");
    }
    let hashes: Vec<_> = hashes.into_iter().flatten().collect();
    let is_confirmed = |hash: &&Hash| hashes.iter().filter(|other| other == hash).count() > 1;
    Ok(hashes.iter().rfind(is_confirmed).copied())
}
