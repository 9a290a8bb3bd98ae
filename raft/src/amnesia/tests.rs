use std::path::Path;

use futures::future::BoxFuture;
use kelson_storage::testing::FaultyDisk;

use super::check::OVERTAKEN_WITHIN;
use super::*;

/// A guard whose progress the test sets.
struct Member {
    guard: AmnesiaGuard,
    progress: Arc<Mutex<LogPosition>>,
}

/// The state of a member that has applied nothing.
struct NoState;

impl AppliedState for NoState {
    fn has_published(&self, _: u64) -> bool {
        false
    }
    fn is_removed(&self, _: u64) -> bool {
        false
    }
    fn history_id(&self) -> Option<HistoryId> {
        None
    }
    fn applied_term(&self) -> Option<u64> {
        None
    }
}

/// A request of `peer` with `report`, between members that have neither a history id nor a quorum.
fn request(peer: u64, report: &peer::IncarnationReport, since: Instant) -> Exchange<'_> {
    Exchange {
        peer,
        report,
        theirs: HistoryReport::default(),
        own: HistoryReport::default(),
        since,
        is_response: false,
    }
}

fn at(term: u64, index: u64) -> LogPosition {
    LogPosition { term, index }
}

/// Starts member `id` on a directory without records.
fn start(id: u64, incarnation: u64, progress: LogPosition, restored: Option<LogPosition>) -> Member {
    let disk = FaultyDisk::new();
    disk.create_directory(Path::new("/member")).unwrap();
    start_on(Arc::new(disk), id, incarnation, progress, restored)
}

fn start_on(
    disk: Arc<dyn Disk>,
    id: u64,
    incarnation: u64,
    progress: LogPosition,
    restored: Option<LogPosition>,
) -> Member {
    let progress = Arc::new(Mutex::new(progress));
    let shared = progress.clone();
    let parts = GuardParts {
        id,
        disk,
        data_dir: "/".into(),
        incarnation,
        progress: Box::new(move || *shared.lock()),
        restored,
        raised: None,
        term_before_restore: None,
        store: Box::new(NoState),
        joined: false,
        is_forced: false,
        executor: Executor::default(),
        fault: FaultSignal::default(),
    };
    let guard = AmnesiaGuard::open(parts).unwrap();
    Member { guard, progress }
}

/// Starts member `id` on a copy whose log ends at `last`.
fn restore(id: u64, incarnation: u64, last: LogPosition) -> Member {
    start(id, incarnation, at(restore::term_after(last.term, 0), 0), Some(last))
}

impl Member {
    async fn hears(&self, peer: &Member) -> Result<(), String> {
        let report = peer.guard.report_for(self.guard.parts.id);
        self.guard.check_peer(request(peer.guard.parts.id, &report, Instant::now())).await
    }
}

/// The example of the module documentation.
#[tokio::test]
async fn a_member_returns_with_an_empty_disk() {
    let disk = Arc::new(FaultyDisk::new());
    disk.create_directory(Path::new("/member")).unwrap();
    let (first, third) = (start(1, 1, at(2, 9), None), start(3, 1, at(2, 5), None));
    let second = start_on(disk.clone(), 2, 1, at(2, 9), None);
    for member in [&first, &second, &third] {
        member.guard.admit();
    }
    first.hears(&second).await.unwrap();
    third.hears(&first).await.unwrap();

    let wiped = start(2, 1, evidence::NO_PROGRESS, None);
    assert!(!wiped.guard.is_admitted());
    let reason = third.hears(&wiped).await.unwrap_err();
    assert!(reason.contains("empty or outdated data directory"), "{reason}");
    let reason = wiped.hears(&third).await.unwrap_err();
    assert!(reason.contains("this data directory was empty"), "{reason}");
    assert!(wiped.guard.records.lock().mark == records::Mark::Unusable);

    let old_copy = start_on(Arc::new(disk.restart()), 2, 2, at(2, 7), None);
    third.hears(&old_copy).await.unwrap_err();

    let restarted = start_on(disk, 2, 2, at(2, 9), None);
    third.hears(&restarted).await.unwrap();
    restarted.hears(&third).await.unwrap();
}

#[tokio::test]
async fn a_process_that_is_reverted_with_its_memory_stops() {
    let (informant, reverted) = (start(1, 1, at(2, 9), None), start(2, 1, at(2, 5), None));
    let delayed = reverted.guard.report_for(1);
    *reverted.progress.lock() = at(2, 9);
    informant.hears(&reverted).await.unwrap();
    informant.guard.check_peer(request(2, &delayed, Instant::now())).await.unwrap();
    reverted.hears(&informant).await.unwrap();

    *reverted.progress.lock() = at(2, 5);
    let refusal = reverted.hears(&informant).await.unwrap_err();
    assert!(refusal.contains("older than that run"), "{refusal}");
}

#[tokio::test]
async fn an_informant_refuses_a_restored_member_until_a_quorum_has_admitted_it() {
    let informant = start(1, 1, at(2, 9), None);
    informant.hears(&start(2, 5, at(2, 9), None)).await.unwrap();
    // More starts than the informant knows of, so that only the log gives the copy away.
    let alone = restore(2, 8, at(2, 5));
    assert!(!alone.guard.is_admitted());
    informant.hears(&alone).await.unwrap_err();
    alone.hears(&informant).await.unwrap_err();
    assert!(alone.guard.records.lock().refusal.is_empty(), "an informant without a quorum is ignored");
    assert!(alone.guard.contacts().borrow().is_empty(), "and does not count towards the admission");

    let admitted = restore(2, 3, at(2, 5));
    admitted.guard.admit();
    admitted.hears(&informant).await.unwrap();
    informant.hears(&admitted).await.unwrap();
}

#[tokio::test]
async fn a_restored_member_leaves_the_election_to_a_connected_voter_with_a_newer_copy() {
    let (older, newer) = (restore(1, 2, at(2, 5)), restore(2, 2, at(2, 9)));
    older.hears(&newer).await.unwrap();
    newer.hears(&older).await.unwrap();
    assert_eq!(older.guard.newer_copy(at(2, 5), 1..=3), Some(2));
    assert_eq!(older.guard.newer_copy(at(2, 5), [1, 3].into_iter()), None);
    assert_eq!(newer.guard.newer_copy(at(2, 9), 1..=3), None);
    older.guard.unreachable(2);
    assert_eq!(older.guard.newer_copy(at(2, 5), 1..=3), None);

    older.hears(&newer).await.unwrap();
    assert_eq!(older.guard.newer_copy(at(1 << 20, 6), 1..=3), None);
}

#[tokio::test]
async fn a_raised_copy_leaves_the_election_only_to_a_newer_copy_that_is_raised_too() {
    let position = |end| restore::raised_position(end, 900);
    let raise = |id, end| {
        let mut member = restore(id, 2, end);
        member.guard.parts.raised = Some(position(end));
        member
    };
    let (older, newer, newest) = (raise(1, at(2, 5)), raise(2, at(2, 9)), restore(3, 2, at(3, 12)));
    for (member, peer) in [(&older, &newer), (&newer, &older), (&newer, &newest)] {
        member.hears(peer).await.unwrap();
    }
    assert_eq!(older.guard.newer_copy(position(at(2, 5)), 1..=3), Some(2));
    assert_eq!(newer.guard.newer_copy(position(at(2, 9)), 1..=3), None);
    assert_eq!(older.guard.newer_copy(at(1 << 21, 7), 1..=3), None);
}

#[tokio::test(start_paused = true)]
async fn a_report_that_a_restart_has_overtaken_is_refused_without_an_accusation() {
    let informant = start(1, 1, at(2, 9), None);
    let (delayed, dialed) = (start(2, 4, at(2, 9), None).guard.report_for(1), Instant::now());
    informant.hears(&start(2, 5, at(2, 9), None)).await.unwrap();
    tokio::time::advance(10 * OVERTAKEN_WITHIN).await;
    informant.guard.check_peer(request(2, &delayed, dialed)).await.unwrap_err();
    assert!(informant.guard.records.lock().logged.is_empty());

    let refusal = informant.guard.check_peer(request(2, &delayed, Instant::now())).await;
    assert!(refusal.unwrap_err().contains("outdated data directory"));
    assert!(informant.guard.records.lock().logged.contains_key(&2));
}

/// The process at the other end of a standing connection, which the test sets.
#[derive(Clone, Default)]
struct Connected(Arc<Mutex<Option<peer::IncarnationReport>>>);

impl RollCall for Connected {
    fn call(&self, _: u64, _: bool) -> BoxFuture<'static, Option<peer::IncarnationReport>> {
        Box::pin(std::future::ready(self.0.lock().clone()))
    }
}

/// Returns member 1, the member 2 that it has sighted, and its connection to that process.
async fn connected_pair() -> (Member, Member, Connected) {
    let (informant, original) = (start(1, 1, at(2, 9), None), start(2, 4, at(2, 9), None));
    informant.hears(&original).await.unwrap();
    let connected = Connected(Arc::new(Mutex::new(Some(original.guard.report_for(1)))));
    informant.guard.set_roll_call(Box::new(connected.clone()));
    (informant, original, connected)
}

impl Member {
    /// Starts the next incarnation on this member's records.
    fn successor(&self) -> Member {
        let parts = &self.guard.parts;
        start_on(parts.disk.clone(), parts.id, parts.incarnation + 1, at(2, 9), None)
    }
}

#[tokio::test]
async fn a_copy_is_refused_while_the_original_responds_and_while_it_restarts() {
    let (informant, original, connected) = connected_pair().await;
    let copy = original.successor();
    let restarted_copy = copy.successor();
    let refusal = informant.hears(&copy).await.unwrap_err();
    assert!(refusal.contains("already runs elsewhere"), "{refusal}");
    informant.hears(&original).await.unwrap();
    original.hears(&informant).await.unwrap();

    *connected.0.lock() = None;
    informant.hears(&copy).await.unwrap_err();
    informant.hears(&restarted_copy).await.unwrap_err();
    informant.hears(&original.successor()).await.unwrap();
}

#[tokio::test]
async fn a_copy_that_responds_at_the_peer_url_takes_over_once_the_original_is_gone() {
    let (informant, original, connected) = connected_pair().await;
    let copy = original.successor();
    let report = copy.guard.report_for(1);
    let response = Exchange { is_response: true, ..request(2, &report, Instant::now()) };
    informant.guard.check_peer(response).await.unwrap_err();
    *connected.0.lock() = None;
    informant.guard.check_peer(response).await.unwrap();
    informant.hears(&copy.successor()).await.unwrap();
    original.hears(&informant).await.unwrap_err();
}

#[tokio::test]
async fn a_restarted_member_that_responds_itself_is_no_copy() {
    let (informant, original, connected) = connected_pair().await;
    let restarted = original.successor();
    *connected.0.lock() = Some(restarted.guard.report_for(1));
    informant.hears(&restarted).await.unwrap();
}
