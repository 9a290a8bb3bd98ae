//! Tests of the archiver's decisions, on a model of a member and its archive in which all work ends within a
//! tick.

use std::collections::{BTreeMap, BTreeSet};

use super::survey::History;
use super::*;
use crate::catalog::{Catalog, Listing};
use crate::name::Content;

const TIMELINE: u64 = 7;
const OWN: u64 = 1;
const OTHER: u64 = 2;

const RULES: Rules =
    Rules { retention: Duration::from_secs(600), second: Duration::from_secs(1), queue_bytes: 100_000 };

fn boundary(index: u64, history: u64) -> Boundary {
    Boundary::new(index, index * 10 + history, index, index * 1000).unwrap()
}

fn file(content: Content) -> File {
    File { content, is_encrypted: false, bytes: 1 }
}

/// Returns a segment for each of `spans`: its two indexes and its history.
fn listing(spans: &[(u64, u64, u64)]) -> Listing {
    let segment = |&(from, to, history): &(u64, u64, u64)| {
        let span = Span::new(TIMELINE, boundary(from, history), boundary(to, history));
        file(Content::Segment(span.unwrap()))
    };
    Catalog::of(spans.iter().map(segment)).timelines.pop().unwrap_or_default()
}

#[test]
fn a_timeline_is_own_only_if_its_newest_end_is_proven() {
    use History::{Foreign, Own, Unproven};
    // The segments, what the store knows of indexes, and the boundary that an earlier process has saved.
    type Case = (&'static [(u64, u64, u64)], &'static [(u64, bool)], Option<(u64, u64)>, History);
    let cases: [Case; 10] = [
        (&[], &[], None, Own),
        (&[(1, 2, OWN), (2, 3, OWN)], &[(3, true)], None, Own),
        (&[(1, 2, OWN), (5, 6, OWN)], &[(6, true)], None, Own),
        (&[(1, 2, OWN)], &[], Some((2, OWN)), Own),
        (&[(1, 2, OWN)], &[], None, Unproven),
        (&[(1, 2, OTHER)], &[], Some((2, OWN)), Unproven),
        (&[(1, 2, OWN), (2, 3, OWN)], &[], Some((2, OWN)), Unproven),
        (&[(1, 2, OTHER)], &[(2, false)], None, Foreign),
        (&[(1, 2, OTHER), (5, 6, OWN)], &[(2, false), (6, true)], None, Foreign),
        (&[(1, 3, OTHER), (2, 4, OWN)], &[(4, true)], None, Foreign),
    ];
    for (spans, known, saved, expected) in cases {
        let listing = listing(spans);
        let place = |end: Boundary| Some((end, known.iter().find(|(index, _)| *index == end.index)?.1));
        let mut proofs = Proofs::new("url", b"");
        if let Some((index, history)) = saved {
            proofs.begin(TIMELINE, boundary(index, history), std::iter::empty());
        }
        let passed = listing.ends().filter_map(place).collect();
        let history = TimelineSurvey::new(TIMELINE, Instant::now()).history_of(&listing, &passed, &proofs);
        assert_eq!(history, expected, "{spans:?} {known:?} {saved:?}");
    }
}

#[test]
fn the_stored_proofs_are_fixed_and_a_corrupt_file_proves_nothing() {
    let stored = br#"{"timeline":7,"archives":[{"url":"s3://a/b","boundaries":[[2,21]]}]}"#;
    let mut proofs = Proofs::new("s3://a/b", b"");
    proofs.begin(TIMELINE, boundary(2, OWN), std::iter::empty());
    assert_eq!(proofs.next_saving().unwrap(), stored);
    assert!(Proofs::new("file:///c", stored).has(TIMELINE, boundary(2, OWN)));
    assert!(!Proofs::new("s3://a/b", stored).has(TIMELINE + 1, boundary(2, OWN)));
    assert!(!Proofs::new("s3://a/b", &stored[..40]).has(TIMELINE, boundary(2, OWN)));
}

/// What a member keeps on its disk.
#[derive(Clone)]
struct Disk {
    open: Open,
    /// What tells its later boundaries from those of a copy.
    history: u64,
    saved: Vec<u8>,
    /// The segments that shutdowns have left unarchived.
    kept: Vec<Span>,
}

/// One member, with a log that has an entry for each second.
struct World {
    machine: Machine,
    began: Instant,
    now: Instant,
    disk: Disk,
    /// The boundaries since the member's start.
    passed: Vec<Boundary>,
    archives: BTreeMap<&'static str, BTreeSet<File>>,
    url: &'static str,
    is_leader: bool,
    has_peers: bool,
    peers_retention: Duration,
    has_quorum: bool,
    /// Whether clients write.
    is_busy: bool,
    refused: Vec<Task>,
    /// Whether shutdowns keep their segments, and whether the delivery of those fails.
    keeps: bool,
    refuses_delivery: bool,
    /// The second and the kind of each action that changes the archive or the log, and of each failure.
    done: Vec<(u64, &'static str)>,
    ending: Option<Ending>,
}

impl World {
    fn new() -> Self {
        let (now, start) = (Instant::now(), boundary(1, OWN));
        let open = Open { timeline: TIMELINE, start, archived: 0, has_changes: false, is_complete: true };
        Self {
            machine: Machine::new(RULES, Proofs::new("usual", b""), now),
            began: now,
            now,
            disk: Disk { open, history: OWN, saved: Vec::new(), kept: Vec::new() },
            passed: vec![start],
            archives: BTreeMap::new(),
            url: "usual",
            is_leader: true,
            has_peers: false,
            peers_retention: Duration::ZERO,
            has_quorum: true,
            is_busy: true,
            refused: Vec::new(),
            keeps: false,
            refuses_delivery: false,
            done: Vec::new(),
            ending: None,
        }
    }

    /// Returns a world that has archived for a minute.
    fn archiving() -> Self {
        let mut world = Self::new();
        world.run(60);
        world.done.clear();
        world
    }

    fn view(&self) -> View {
        View {
            now: self.now,
            open: Some(self.disk.open),
            allows_archive: true,
            is_leader: self.is_leader,
            has_leader: self.has_quorum,
        }
    }

    fn files(&mut self) -> &mut BTreeSet<File> {
        self.archives.entry(self.url).or_default()
    }

    fn listing(&mut self) -> Listing {
        let timeline = self.disk.open.timeline;
        let files = self.files().iter().copied().filter(|file| file.content.timeline() == timeline);
        Catalog::of(files).timelines.pop().unwrap_or_default()
    }

    fn count(&self, kind: &str) -> usize {
        self.done.iter().filter(|(_, done)| *done == kind).count()
    }

    /// Returns the seconds from now until the next action of `kind`.
    fn seconds_until(&mut self, kind: &str) -> u64 {
        let (before, count) = (self.now, self.count(kind));
        while self.count(kind) == count {
            self.tick();
            assert!(self.now - before < Duration::from_secs(5000), "no {kind}: {:?}", self.done);
        }
        (self.now - before).as_secs()
    }

    fn run(&mut self, seconds: u64) {
        (0..seconds * 10).for_each(|_| self.tick());
    }

    /// Shuts down gracefully, and returns how that ended and after how many seconds.
    fn stop(&mut self) -> (Ending, u64) {
        let before = self.now;
        self.is_busy = false;
        self.machine.stop(self.now, !self.has_peers);
        loop {
            self.tick();
            if let Some(ending) = self.ending.take() {
                if self.keeps {
                    self.disk.kept.extend(self.machine.queued().map(|(span, _)| span));
                } else if ending == Ending::Incomplete && self.machine.prolong_stop() {
                    continue;
                }
                return (ending, (self.now - before).as_secs());
            }
        }
    }

    /// Starts a new process on the disk.
    fn start(&mut self, url: &'static str) {
        self.machine = Machine::new(RULES, Proofs::new(url, &self.disk.saved), self.now);
        if !self.disk.kept.is_empty() {
            self.machine.resume(self.now, BTreeSet::from([TIMELINE]));
        }
        (self.url, self.passed, self.is_busy) = (url, vec![self.disk.open.start], true);
        self.disk.open.is_complete = !self.disk.open.has_changes;
    }

    fn tick(&mut self) {
        self.now += RULES.tick();
        self.disk.open.has_changes |= self.is_busy;
        let actions = self.machine.step(&self.view());
        self.ending = self.machine.ending(&self.view());
        // Only the last upkeep is not cancelled.
        let last_upkeep = actions.iter().rposition(|action| matches!(action, Action::Upkeep(_)));
        for (at, action) in actions.into_iter().enumerate() {
            let is_cancelled = matches!(action, Action::Upkeep(_)) && Some(at) != last_upkeep;
            if !is_cancelled && let Some(outcome) = self.perform(action) {
                self.machine.finish(&self.view(), outcome);
            }
        }
    }

    fn record(&mut self, kind: &'static str) {
        self.done.push(((self.now - self.began).as_secs(), kind));
    }

    fn attempt(&mut self, task: Task, kind: &'static str) -> Result<(), String> {
        if self.refused.contains(&task) {
            self.record("failure");
            return Err("refused".to_owned());
        }
        self.record(kind);
        Ok(())
    }

    fn seal(&mut self) -> Span {
        let open = &mut self.disk.open;
        let index = (self.now - self.began).as_secs().max(open.start.index + 1);
        let span = Span::new(open.timeline, open.start, boundary(index, self.disk.history)).unwrap();
        if open.is_complete {
            self.machine.collect(self.now, span, vec![Bytes::from(vec![0; 2000])]);
        }
        (open.start, open.has_changes, open.is_complete) = (span.to, false, true);
        self.passed.push(span.to);
        span
    }

    fn perform(&mut self, action: Action) -> Option<Outcome> {
        Some(match action {
            Action::Report(Report::Expiring { .. }) => {
                self.record("expiry");
                return None;
            }
            Action::Report(_) | Action::Upkeep(None) => return None,
            Action::Deliver { .. } if self.refuses_delivery => {
                self.record("failure");
                Outcome::Delivered(Err("refused".to_owned()))
            }
            Action::Deliver { .. } => {
                let kept = std::mem::take(&mut self.disk.kept);
                self.files().extend(kept.into_iter().map(|span| file(Content::Segment(span))));
                Outcome::Delivered(Ok(()))
            }
            Action::Seal { .. } if !self.has_quorum && self.has_peers => return None,
            Action::Seal { after, archived, .. } => {
                if self.has_quorum && after == self.disk.open.start.index {
                    self.record("seal");
                    self.disk.open.archived = self.disk.open.archived.max(archived);
                    self.seal();
                }
                Outcome::Sealed
            }
            Action::Pack(span, _) => Outcome::Packed(span, Ok(Bytes::from(vec![0; 744]))),
            Action::Upload { span, .. } => {
                let result = self.attempt(Task::Upload, "upload");
                self.files().extend(result.is_ok().then(|| file(Content::Segment(span))));
                Outcome::Uploaded(span, result)
            }
            Action::UploadTail => Outcome::TailUploaded(self.attempt(Task::Upload, "tail")),
            Action::Remember(bytes) => {
                self.disk.saved = bytes;
                Outcome::Remembered
            }
            Action::Upkeep(Some(upkeep)) => self.upkeep(upkeep),
        })
    }

    fn upkeep(&mut self, upkeep: Upkeep) -> Outcome {
        match upkeep {
            Upkeep::Begin { replaces } => {
                self.record("timeline");
                (self.disk.open.timeline, self.disk.open.archived) = (replaces + 1, 0);
                Outcome::Begun
            }
            Upkeep::List { .. } => Outcome::Listed(self.attempt(Task::List, "listing").map(|()| {
                let listing = self.listing();
                let known = listing.ends().filter(|end| end.index >= self.passed[0].index);
                let passed = known.map(|end| (end, self.passed.contains(&end))).collect();
                Box::new(Findings {
                    passed: self.has_quorum.then_some(passed),
                    has_peers: self.has_peers,
                    peers_retention: self.peers_retention,
                    data_bytes: 0,
                    age: Duration::ZERO,
                    listing,
                })
            })),
            Upkeep::Probe(file) => Outcome::Probed { is_gone: !self.files().contains(&file) },
            Upkeep::TakeBase { timeline } => Outcome::BaseTaken(self.attempt(Task::Base, "base").map(|()| {
                let span = self.seal();
                let base = Base { timeline, at: span.from, segment_end: span.to.state() };
                self.files().insert(file(Content::Base(base)));
                base
            })),
            Upkeep::Prune { files, .. } if files.is_empty() => Outcome::Pruned(Ok(())),
            Upkeep::Prune { files, .. } => Outcome::Pruned(self.attempt(Task::Prune, "deletion").map(|()| {
                self.files().retain(|file| !files.contains(file));
            })),
        }
    }

    /// Asserts that the archive has one range, which ends where the open segment begins.
    #[track_caller]
    fn assert_whole(&mut self) {
        let ranges = self.listing().ranges();
        let ends: Vec<_> = ranges.iter().map(|range| range.last).collect();
        assert_eq!((ends, self.count("timeline")), (vec![self.disk.open.start], 0));
    }
}

#[test]
fn each_role_waits_its_time() {
    // Whether it leads, whether clients write, and the seconds to the first base and between two seals.
    for (is_leader, is_busy, base, seal) in
        [(true, true, 0, 5), (true, false, 0, 60), (false, true, 34, 6), (false, false, 34, 61)]
    {
        let mut world = World::new();
        (world.is_leader, world.is_busy, world.has_peers) = (is_leader, is_busy, true);
        let first_base = world.seconds_until("base");
        world.run(70);
        world.seconds_until("seal");
        assert_eq!((first_base, world.seconds_until("seal")), (base, seal), "{is_leader} {is_busy}");
        assert_eq!(world.seconds_until("upload"), if is_leader { 0 } else { 3 });
        assert_eq!(world.count("base"), 1);
    }
}

#[test]
fn pruning_keeps_the_retention_and_waits_five_minutes_after_each_start() {
    let mut world = World::new();
    world.refused = vec![Task::Prune];
    world.run(3000);
    assert!(world.count("failure") > 5 && world.count("base") >= 4);
    world.stop();
    world.refused.clear();
    world.start("usual");
    assert!((300..305).contains(&world.seconds_until("deletion")));
    let [range] = &world.listing().ranges()[..] else {
        panic!("one range");
    };
    let kept = Duration::from_millis(range.times.end - range.times.start);
    assert!((2 * RULES.retention..4 * RULES.retention).contains(&kept), "{kept:?}");
}

#[test]
fn pruning_keeps_the_longest_retention_of_any_member() {
    let mut world = World::new();
    world.peers_retention = Duration::from_secs(90 * 86_400);
    world.run(3000);
    assert_eq!((world.count("base"), world.count("deletion")), (1, 0));
    world.peers_retention = Duration::ZERO;
    world.run(3000);
    assert!(world.count("deletion") > 0);
}

#[test]
fn nothing_is_written_without_a_listing_and_a_barrier() {
    for (refused, has_quorum) in [(vec![Task::List], true), (vec![], false)] {
        let mut world = World::new();
        world.seal();
        (world.refused, world.has_quorum) = (refused, has_quorum);
        world.run(1000);
        assert!(world.files().is_empty() && world.count("timeline") == 0);
    }
}

#[test]
fn an_outage_costs_nothing_until_the_queue_is_full_and_then_a_gap() {
    for (seconds, ranges) in [(400, 1), (600, 2)] {
        let mut world = World::archiving();
        world.refused = vec![Task::Upload, Task::List];
        world.run(seconds);
        assert!(world.machine.queue_bytes() <= RULES.queue_bytes + 1000);
        world.refused.clear();
        world.run(100);
        assert_eq!((world.listing().ranges().len(), world.count("timeline")), (ranges, 0));
    }
}

#[test]
fn starts_that_cannot_reach_the_archive_or_use_another_keep_the_timeline() {
    let cases: [(&str, &[Task], bool); 4] = [
        ("usual", &[Task::List, Task::Upload], true),
        ("usual", &[Task::List, Task::Upload], false),
        ("usual", &[Task::Upload], true),
        ("temporary", &[], true),
    ];
    for (url, refused, is_graceful) in cases {
        let mut world = World::archiving();
        for start in 0..100 {
            if is_graceful {
                world.stop();
            }
            world.refused = refused.to_vec();
            world.start(url);
            world.run(if start == 0 { 700 } else { 7 });
        }
        world.refused.clear();
        world.start("usual");
        world.run(60);
        let outcome = (world.count("timeline"), world.listing().ranges().len());
        assert_eq!(outcome, (0, 2), "{url} {refused:?} {is_graceful}");
    }
}

#[test]
fn an_older_disk_touches_no_file_of_the_original_wherever_it_has_archived_meanwhile() {
    for (url, has_peers) in [("usual", false), ("temporary", false), ("temporary", true)] {
        let mut world = World::archiving();
        world.stop();
        let older = world.disk.clone();
        world.start("usual");
        world.run(60);
        world.stop();
        let original = world.files().clone();
        (world.disk, world.has_peers) = (Disk { history: OTHER, ..older }, has_peers);
        for url in [url, "usual"] {
            world.start(url);
            world.run(2000);
            world.stop();
        }
        assert!(world.listing().newest_restorable().is_some() && world.count("timeline") == 1);
        world.files().retain(|file| file.content.timeline() == TIMELINE);
        assert!(*world.files() == original, "{url} {has_peers}");
    }
}

#[test]
fn a_member_without_proof_gives_the_others_time_and_more_if_they_have_reported_that_end() {
    for (has_peers, is_reported, seconds) in [(false, true, 0), (true, false, 31), (true, true, 603)] {
        let mut world = World::archiving();
        world.refused = vec![Task::Upload];
        world.run(30);
        world.disk.open.archived -= u64::from(!is_reported);
        world.disk.saved.clear();
        world.has_peers = has_peers;
        world.start("usual");
        assert_eq!(world.seconds_until("timeline"), seconds);
    }
}

#[test]
fn a_shutdown_of_a_single_member_archives_all_also_right_after_its_start() {
    for seconds in [0, 1, 60] {
        let mut world = World::new();
        for _ in 0..2 {
            world.run(seconds);
            world.disk.open.has_changes = true;
            assert_eq!(world.stop().0, Ending::Archived);
            world.assert_whole();
            world.start("usual");
        }
    }
}

#[test]
fn a_shutdown_outlasts_a_failure_and_gives_up_only_without_progress() {
    let mut world = World::archiving();
    world.refused = vec![Task::Upload];
    world.run(300);
    world.refused.clear();
    assert_eq!(world.stop().0, Ending::Archived);
    world.assert_whole();

    for (has_peers, has_quorum, refused, expected) in [
        (false, true, vec![Task::Upload], (Ending::Incomplete, 10)),
        (true, true, vec![Task::Upload], (Ending::Incomplete, 10)),
        (true, false, vec![], (Ending::Archived, 2)),
        (true, true, vec![], (Ending::Archived, 0)),
    ] {
        let mut world = World::archiving();
        (world.has_peers, world.has_quorum, world.refused) = (has_peers, has_quorum, refused);
        assert_eq!(world.stop(), expected);
    }
}

#[test]
fn only_an_upload_that_advances_and_has_not_failed_prolongs_a_shutdown_and_beside_peers_not_for_long() {
    for (has_peers, has_failed, expected) in
        [(false, false, None), (false, true, Some(10)), (true, false, Some(20))]
    {
        let mut world = World::archiving();
        world.refused = vec![Task::Upload];
        world.machine.stop(world.now, !has_peers);
        world.machine.prolong_stop();
        let mut fails = has_failed;
        let ended = (1..=1000).find(|_| {
            world.now += RULES.tick();
            // An upload that does not fail sends bytes all the time, and never ends.
            for action in world.machine.step(&world.view()) {
                let is_upload = matches!(action, Action::Upload { .. });
                if matches!(action, Action::Pack(..) | Action::Seal { .. })
                    || (is_upload && std::mem::take(&mut fails))
                {
                    let outcome = world.perform(action).unwrap();
                    world.machine.finish(&world.view(), outcome);
                }
            }
            world.machine.advance(world.now);
            world.machine.ending(&world.view()).is_some()
        });
        assert_eq!(ended.map(|ticks| ticks / 10), expected, "{has_peers} {has_failed}");
    }
}

#[test]
fn a_shutdown_waits_for_a_failing_bucket_only_until_it_knows_of_the_outage() {
    // Whether the disk keeps segments, and the seconds of the outage before the shutdown and within it.
    for (keeps, before, expected) in [(true, 0, 3), (true, 30, 1), (false, 0, 10), (false, 30, 1)] {
        for has_peers in [false, true] {
            let mut world = World::archiving();
            (world.keeps, world.has_peers, world.refused) = (keeps, has_peers, vec![Task::Upload]);
            world.run(before);
            assert_eq!(world.stop(), (Ending::Incomplete, expected), "{keeps} {before} {has_peers}");
        }
    }
}

#[test]
fn an_upload_that_hangs_is_reported_once_and_does_not_delay_a_shutdown() {
    let mut world = World::archiving();
    let mut reports = 0;
    let ended = (0..1000).find(|tick| {
        world.now += RULES.tick();
        world.disk.open.has_changes |= *tick < 500;
        // The library sends the request again every 30 s.
        if tick % 300 == 0 {
            world.machine.advance(world.now);
        }
        if *tick == 610 {
            world.machine.stop(world.now, true);
        }
        for action in world.machine.step(&world.view()) {
            reports += usize::from(matches!(action, Action::Report(Report::Failed(Task::Upload, _))));
            if !matches!(action, Action::Upload { .. })
                && let Some(outcome) = world.perform(action)
            {
                world.machine.finish(&world.view(), outcome);
            }
        }
        world.machine.ending(&world.view()).is_some()
    });
    assert_eq!((reports, ended), (1, Some(620)));
}

/// Returns a world that has restarted three times during an outage, which has just ended.
fn after_restarts_in_an_outage() -> World {
    let mut world = World::archiving();
    (world.keeps, world.refused) = (true, vec![Task::Upload, Task::List]);
    for _ in 0..3 {
        world.run(20);
        assert!(matches!(world.stop(), (Ending::Incomplete, 1)));
        world.start("usual");
    }
    world.refused.clear();
    world.done.clear();
    world
}

#[test]
fn restarts_during_an_outage_cost_neither_a_gap_nor_a_base() {
    let mut world = after_restarts_in_an_outage();
    world.run(100);
    assert_eq!((world.stop().0, world.count("base")), (Ending::Archived, 0));
    world.assert_whole();
}

#[test]
fn a_delivery_that_keeps_failing_holds_up_no_segment_and_the_base_only_briefly() {
    let mut world = after_restarts_in_an_outage();
    world.refuses_delivery = true;
    assert!(world.seconds_until("upload") < 2 && world.seconds_until("base") < 10);
    world.run(3000);
    assert!(world.count("failure") < 12);
}

#[test]
fn a_member_that_has_kept_segments_gives_its_peers_time_to_deliver_theirs() {
    let mut world = after_restarts_in_an_outage();
    world.disk.kept.remove(1);
    world.has_peers = true;
    assert!((68..130).contains(&world.seconds_until("base")));
}

#[test]
fn failing_bases_and_deletions_cost_one_listing_for_each_attempt_and_few_attempts() {
    for (task, is_leader) in [(Task::Base, true), (Task::Base, false), (Task::Prune, true)] {
        let mut world = World::archiving();
        (world.refused, world.is_leader, world.has_peers) = (vec![task], is_leader, true);
        world.run(3000);
        world.done.clear();
        world.run(1800);
        let (attempts, bases) = (world.count("failure"), world.count("base"));
        assert!((2..=3).contains(&attempts), "{task:?} {is_leader}: {attempts}");
        assert!(world.count("listing") <= attempts + bases + 1, "{task:?} {is_leader}");
        world.refused.clear();
        assert!(world.seconds_until(if task == Task::Base { "base" } else { "deletion" }) <= 602);
    }
}

#[test]
fn a_short_retention_is_announced_before_it_deletes_and_a_long_one_is_not() {
    let mut world = World::new();
    world.peers_retention = Duration::from_secs(3600);
    world.run(4500);
    assert_eq!(world.count("expiry"), 0);
    world.stop();
    world.peers_retention = Duration::ZERO;
    world.start("usual");
    assert!(world.seconds_until("expiry") < 3 && world.seconds_until("deletion") > 290);
    assert_eq!(world.count("expiry"), 1);
}

#[test]
fn a_deleted_archive_gets_a_base_within_a_probe() {
    let mut world = World::archiving();
    world.files().clear();
    assert!(world.seconds_until("base") <= 60);
}

/// Under saturating writes a follower's queue passes a quarter all the time, and the leader has mostly
/// uploaded its oldest.
#[test]
fn a_follower_looks_for_the_leaders_upload_before_it_compresses_anything() {
    let now = Instant::now();
    let view = View { now, open: None, allows_archive: true, is_leader: false, has_leader: true };
    for (percent, expected) in [(20, (false, false)), (40, (true, false)), (60, (true, true))] {
        let mut queue = Queue::new(now);
        let span = Span::new(TIMELINE, boundary(1, OWN), boundary(2, OWN)).unwrap();
        let records = vec![Bytes::from(vec![0; RULES.queue_bytes * percent / 100])];
        queue.push(&RULES, now, span, records, &mut Vec::new());
        let looks = queue.next_upload(&RULES, &view, false).is_some();
        let compresses = queue.next_packing(&RULES, now).is_some();
        assert_eq!((looks, compresses), expected, "{percent}%");
        assert_eq!(queue.is_behind(&RULES), compresses, "{percent}%");
    }
}

#[test]
fn only_a_lasting_loss_of_the_leader_uploads_a_tail_and_only_one() {
    let mut world = World::archiving();
    for (seconds, tails) in [(2, 0), (60, 1), (60, 2)] {
        world.has_quorum = false;
        world.run(seconds);
        world.has_quorum = true;
        world.run(20);
        assert_eq!(world.count("tail"), tails, "{seconds} s");
    }
}
