//! Tests of what names alone decide: ranges, routes, pruning and the order of deletions.

use std::collections::BTreeSet;
use std::io;
use std::ops::Range;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::stream::BoxStream;
use kelson_storage::archive::{Boundary, Span};
use parking_lot::Mutex;

use super::bucket::Bucket;
use super::catalog::Catalog;
use super::deletion::{self, Refused};
use super::name::{Base, Content, File, IdFile};
use super::route::{Route, Target};

const HOUR: u64 = 3600;

/// The boundary after entry `10 * number`, of the history `branch`.
fn boundary(number: u64, branch: u64, second: u64) -> Boundary {
    Boundary::new(10 * number, branch, number, 1000 * second).unwrap()
}

fn file(content: Content) -> File {
    let file = File::parse(&content.name(false), 1).unwrap();
    assert_eq!(file.content, content);
    file
}

/// Returns consecutive segments of timeline 1 with these first and last seconds, and a base in each of
/// `bases`.
fn chain(seconds: impl IntoIterator<Item = (u64, u64)>, bases: &[u64]) -> Vec<File> {
    let mut files = Vec::new();
    for (number, (from, to)) in (0..).zip(seconds) {
        let span = Span::new(1, boundary(number, 0, from), boundary(number + 1, 0, to)).unwrap();
        let base = Base { timeline: 1, at: span.from, segment_end: span.to.state() };
        files.push(file(Content::Segment(span)));
        files.extend(bases.contains(&number).then(|| file(Content::Base(base))));
    }
    files
}

fn steady(count: u64) -> impl Iterator<Item = (u64, u64)> {
    (0..count).map(|number| (5 * number, 5 * number + 5))
}

/// Returns the number of segments on the route to `second`.
fn route(catalog: &Catalog, second: u64) -> Result<usize, String> {
    Route::find(catalog, "", Target::Time(1000 * second)).map(|route| route.segments.len())
}

#[test]
fn the_name_of_an_id_file_is_fixed() {
    let name = "00000000000000ab/cluster-0df818194e3a8c32";
    assert_eq!(IdFile::parse(name), Some(IdFile { timeline: 0xab, cluster_id: 0x0df8_1819_4e3a_8c32 }));
    for other in [name.replace("-0", "-"), name.to_uppercase(), format!("{name}#1"), name[1..].to_owned()] {
        assert_eq!(IdFile::parse(&other), None, "{other}");
    }
}

/// The example in the documentation of `reader`.
#[test]
fn the_routes_to_second_22() {
    let files = chain(steady(6), &[0, 3]);
    let [a, x, b, c, d, y, e, _f] = files[..] else {
        panic!("{files:?}");
    };
    let catalog = Catalog::of(files);
    let route_without = |lost: &[File]| {
        let rest = catalog.without(|file| lost.contains(file));
        let route = Route::find(&rest, "", Target::Time(22_000)).ok()?;
        Some((route.base, route.segments))
    };
    assert_eq!(route_without(&[]), Some((y, vec![d, e])));
    assert_eq!(route_without(&[b]), Some((y, vec![d, e])));
    assert_eq!(route_without(&[y]), Some((x, vec![a, b, c, d, e])));
    assert_eq!(route_without(&[y, b]), None);
}

#[test]
fn no_route_crosses_a_gap_and_the_refusal_names_the_file_and_the_nearest_times() {
    let is_third = |file: &File| matches!(file.content, Content::Segment(span) if span.from.index == 20);
    let catalog = Catalog::of(chain(steady(7), &[0, 5])).without(is_third);
    assert_eq!([0, 9, 25, 34].map(|second| route(&catalog, second)), [Ok(1), Ok(2), Ok(1), Ok(2)]);
    for second in [11, 24] {
        let why = route(&catalog, second).unwrap_err();
        assert!(why.contains("0000000000000001/log/00000000000000000020-*"), "{why}");
        assert!(why.ends_with("are 1970-01-01T00:00:09.999Z and 1970-01-01T00:00:25.000Z."), "{why}");
    }
    assert!(
        route(&catalog, 35).unwrap_err().ends_with("newest restorable time is 1970-01-01T00:00:34.999Z.")
    );
}

#[test]
fn a_time_that_occurred_twice_is_ambiguous_and_a_clocks_jump_offers_no_old_state() {
    let twice = Catalog::of(chain([(100, 130), (110, 140)], &[0]));
    assert_eq!([105, 135].map(|second| route(&twice, second)), [Ok(1), Ok(2)]);
    assert!(route(&twice, 120).unwrap_err().contains("choose with --revision"));

    let jumped = Catalog::of(chain([(0, 5), (5, HOUR), (HOUR, HOUR + 5), (20, 25)], &[0]));
    assert_eq!([4, 22].map(|second| route(&jumped, second)), [Ok(1), Ok(4)]);
    assert!(route(&jumped, 10).is_err() && route(&jumped, 30).is_err());
    let without_quorum = Catalog::of(chain([(0, 5), (5, HOUR)], &[0]));
    assert_eq!(route(&without_quorum, 30), Ok(2));
}

#[test]
fn each_branch_of_a_fork_is_selected_by_its_own_id() {
    let mut files = chain(steady(2), &[0]);
    assert!(!Catalog::of(files.clone()).timelines[0].is_forked);
    files.push(file(Content::Segment(Span::new(1, boundary(1, 0, 5), boundary(2, 0xb, 9)).unwrap())));
    let catalog = Catalog::of(files.clone());
    assert!(
        catalog.timelines[0].is_forked && route(&catalog, 7).unwrap_err().contains("choose with --timeline")
    );
    let branch = Route::find(&catalog, "0000000000000001/000000000000000b", Target::Latest).unwrap();
    assert_eq!(branch.segments, [files[0], files[3]]);
}

#[test]
fn pruning_keeps_two_bases_before_the_retention_whatever_the_clock_did() {
    let expired = |files: Vec<File>, seconds| {
        let listing = Catalog::of(files).timelines.remove(0);
        listing.expired(Duration::from_secs(seconds), Duration::from_secs(10)).len()
    };
    let bases = [0, 10, 20, 30];
    // 45 s follow the last base, and 50 s more each earlier one.
    assert_eq!([146, 145, 95, 45].map(|seconds| expired(chain(steady(40), &bases), seconds)), [0, 0, 11, 22]);
    assert_eq!(expired(chain(steady(39).chain([(195, 1000 * HOUR)]), &bases), 150), 0);
}

#[test]
fn a_revision_that_falls_across_a_gap_is_a_fork() {
    let at = |index, revision| Boundary::new(index, 0xb, revision, 60_000).unwrap();
    for (revision, is_forked) in [(2, true), (3, false)] {
        let mut files = chain(steady(3), &[0]);
        files.push(file(Content::Segment(Span::new(1, at(50, revision), at(60, 9)).unwrap())));
        assert_eq!(Catalog::of(files).timelines[0].is_forked, is_forked);
    }
}

/// A bucket that refuses to delete some files, and gives up after 3 refusals in a row.
struct Keeping {
    names: Mutex<BTreeSet<String>>,
    locked: BTreeSet<String>,
    refusals: AtomicUsize,
}

impl Bucket for Keeping {
    fn list<'a>(&'a self, _: &'a str) -> BoxStream<'a, io::Result<(String, u64)>> {
        unreachable!("a deletion lists nothing")
    }

    fn exists<'a>(&'a self, _: &'a str) -> BoxFuture<'a, io::Result<bool>> {
        unreachable!("a deletion reads nothing")
    }

    fn get<'a>(&'a self, _: &'a str, _: Range<u64>) -> BoxFuture<'a, io::Result<Bytes>> {
        unreachable!("a deletion reads nothing")
    }

    fn put<'a>(&'a self, _: &'a str, _: Bytes) -> BoxFuture<'a, io::Result<()>> {
        unreachable!("a deletion writes nothing")
    }

    fn put_parts<'a>(
        &'a self,
        _: &'a str,
        _: BoxStream<'a, io::Result<Bytes>>,
    ) -> BoxFuture<'a, io::Result<()>> {
        unreachable!("a deletion writes nothing")
    }

    fn delete(&self, names: Vec<String>) -> BoxFuture<'_, io::Result<()>> {
        let (mut first, mut in_row) = (None, 0);
        for name in names {
            if self.locked.contains(&name) {
                self.refusals.fetch_add(1, Ordering::Relaxed);
                first.get_or_insert(name);
                in_row += 1;
            } else {
                self.names.lock().remove(&name);
                in_row = 0;
            }
            if in_row == 3 {
                break;
            }
        }
        let has_given_up = in_row == 3;
        let refusal = first.map(|first| io::Error::other(Refused { first, has_given_up }));
        Box::pin(std::future::ready(refusal.map_or(Ok(()), Err)))
    }
}

#[tokio::test]
async fn locked_files_keep_no_others_and_cost_few_requests() {
    let catalog = Catalog::of(chain(steady(2500), &[0, 1000]));
    let files: Vec<_> = catalog.timelines[0].files().collect();
    // One base, one segment, the youngest segments, and the oldest files.
    for locked in [0..1, 5..6, 500..2502, 0..2000] {
        let bucket = Keeping {
            names: Mutex::new(files.iter().map(File::name).collect()),
            locked: files[locked.clone()].iter().map(File::name).collect(),
            refusals: AtomicUsize::new(0),
        };
        let error = deletion::delete(&bucket, &files, |_| ()).await.unwrap_err();
        assert_eq!(error.to_string(), files[locked.start].name());
        assert!(*bucket.names.lock() == bucket.locked, "{locked:?}");
        assert!(bucket.refusals.into_inner() <= 10, "{locked:?}");
    }
}
