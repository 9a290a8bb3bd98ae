//! Watch channels that republish a part of another, so that their receivers wake less often.

use kelson_storage::revision::LogPosition;
use kelson_storage::store::StoreReader;
use tokio::sync::watch;

use crate::runtime::executor::Tasks;

/// A watch channel of the store's revision, which also wakes when permissions change.
pub(super) fn follow_revisions(
    tasks: &Tasks,
    mut applied: watch::Receiver<(Option<LogPosition>, u64)>,
    store: StoreReader,
) -> watch::Receiver<u64> {
    let mut before = (applied.borrow_and_update().1, store.auth_version());
    let (sender, receiver) = watch::channel(before.0);
    tasks.spawn(async move {
        while applied.changed().await.is_ok() {
            let revision = applied.borrow_and_update().1;
            let now = (revision, store.auth_version());
            if std::mem::replace(&mut before, now) != now {
                sender.send_replace(revision);
            }
        }
    });
    receiver
}

/// A watch channel that shows a part of another and wakes only when that part changes.
pub(super) fn derive<T, U>(
    tasks: &Tasks,
    mut from: watch::Receiver<T>,
    part: impl Fn(&T) -> U + Send + 'static,
) -> watch::Receiver<U>
where
    T: Send + Sync + 'static,
    U: PartialEq + Send + Sync + 'static,
{
    let (sender, receiver) = watch::channel(part(&from.borrow_and_update()));
    tasks.spawn(async move {
        while from.changed().await.is_ok() {
            let now = part(&from.borrow_and_update());
            sender.send_if_modified(|before| {
                let changed = *before != now;
                *before = now;
                changed
            });
        }
    });
    receiver
}
