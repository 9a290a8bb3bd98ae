//! Watch channels that republish a part of another, so that their receivers wake less often.

use tokio::sync::watch;

use crate::runtime::executor::Tasks;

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
