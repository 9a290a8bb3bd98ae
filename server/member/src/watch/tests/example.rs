//! Runs the worked example in the documentation of `watch`.

use bytes::Bytes;
use kelson_proto::etcdserverpb::WatchCreateRequest;

use crate::watch::testing::world::{Chronicle, World};

/// Lets the client read its queue. Returns the header's revision and the number of events of each response.
fn read_responses(world: &mut World) -> Vec<(i64, usize)> {
    std::iter::from_fn(|| world.take(0))
        .map(|response| (response.header.unwrap().revision, response.events.len()))
        .collect()
}

fn put(world: &mut World) {
    world.store.put("a", "x");
    world.read_ring(usize::MAX);
}

#[test]
fn a_watcher_falls_behind_and_catches_up() {
    let mut world = World::new(Chronicle::new(usize::MAX, 1 << 20), 1, 2);
    let create = WatchCreateRequest { key: Bytes::from_static(b"a"), ..WatchCreateRequest::default() };
    world.create(0, create);
    assert_eq!(read_responses(&mut world), [(1, 0)], "the watcher is created");

    for _revision in 2..=5 {
        put(&mut world);
    }
    assert_eq!(world.hub.unsynced.first().map(|(position, _)| *position), Some(4));
    assert!(!world.begin_read(), "a full queue gets no turn");

    assert_eq!(read_responses(&mut world), [(2, 1), (3, 1)]);
    assert!(world.begin_read());
    put(&mut world);
    assert!(world.read_history());
    assert_eq!(world.hub.unsynced_count(), 0);
    assert_eq!(read_responses(&mut world), [(5, 2), (6, 1)]);

    put(&mut world);
    assert_eq!(read_responses(&mut world), [(7, 1)]);
}
