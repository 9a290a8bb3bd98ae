//! Tests the availability checker on runs of 60 s. A fault begins at second 10, and each test chooses which
//! calls fail.

use super::*;
use crate::check::testing::{get, header, keep_alive, put, revoke};
use crate::history::{LeaseKeepAliveResponse, Outcome, PutResponse, Range, RangeResponse};

const SERVICES: [Service; 3] = [Service::Write, Service::LinearizableRead, Service::Renewal];

fn run(voters: u32, fault: Condition) -> Run {
    Run {
        voters: (1..=voters).collect(),
        replicas: Members::new(),
        round_trip: 0,
        conditions: vec![(0, Condition::default()), (10 * SECOND, fault)],
        end: 60 * SECOND,
    }
}

fn bad_disks(members: &[u32]) -> Condition {
    Condition { bad_disks: members.iter().copied().collect(), ..Condition::default() }
}

fn slow_disks(members: &[u32], fsync: u64) -> Condition {
    Condition { slow_disks: members.iter().map(|member| (*member, fsync)).collect(), ..Condition::default() }
}

/// Cuts both directions of each link.
fn cut(links: &[(u32, u32)]) -> Condition {
    Condition {
        cut: links.iter().flat_map(|&(one, other)| [(one, other), (other, one)]).collect(),
        ..Condition::default()
    }
}

fn renewed(id: i64, ttl: i64) -> Outcome {
    let header = header(1);
    Outcome::Ok(Response::LeaseKeepAlive(LeaseKeepAliveResponse { header, id, ttl }))
}

/// One call of each service per second and member. `fails` gets the member, the service and the second.
fn probes(run: &Run, fails: impl Fn(u32, Service, u64) -> bool) -> Vec<Operation> {
    let mut operations = Vec::new();
    for second in 0..60 {
        for (member, service) in
            run.voters.union(&run.replicas).flat_map(|member| SERVICES.map(|service| (*member, service)))
        {
            let (request, outcome) = match service {
                Service::Write => (put("k", "v"), Outcome::Ok(Response::Put(PutResponse::default()))),
                Service::LinearizableRead => {
                    (get("k"), Outcome::Ok(Response::Range(RangeResponse::default())))
                }
                Service::Renewal => (keep_alive(member.into()), renewed(member.into(), 6)),
            };
            let (call, text) = (second * SECOND, "timeout".to_owned());
            let (ret, outcome) = if fails(member, service, second) {
                (u64::MAX, Outcome::Unknown { code: 14, text })
            } else {
                (call + SECOND / 100, outcome)
            };
            operations.push(Operation {
                id: operations.len() as u64,
                client: 0,
                member: Some(member),
                call,
                ret,
                request,
                outcome,
            });
        }
    }
    operations
}

/// Whether the run passes if `members` serve nothing from the fault on.
fn passes_without(run: &Run, members: &[u32]) -> bool {
    let operations = probes(run, |member, _, second| second >= 10 && members.contains(&member));
    check(&operations, run).0.is_pass()
}

#[test]
fn each_service_must_resume_within_the_bound_on_each_member_of_the_quorum() {
    let run = run(3, bad_disks(&[1]));
    for (failing, until, passes) in
        SERVICES.into_iter().flat_map(|service| [(service, 19, true), (service, 20, false)])
    {
        let fails =
            |member, service, second| member == 3 && service == failing && (10..until).contains(&second);
        let (verdict, checked) = check(&probes(&run, fails), &run);
        assert_eq!(verdict.is_pass(), passes, "{failing:?} until {until}: {verdict}");
        assert!(checked >= 40);
    }
}

#[test]
fn an_outage_late_in_the_fault_counts() {
    let run = run(3, bad_disks(&[1]));
    assert!(check(&probes(&run, |_, _, second| second >= 45), &run).0.is_fail());
}

#[test]
fn late_responses_serializable_reads_and_missing_calls_are_no_service() {
    let run = run(3, bad_disks(&[1]));
    let good = probes(&run, |_, _, _| false);
    let (mut late, mut serializable, mut missing) = (good.clone(), good.clone(), good);
    late.iter_mut().for_each(|operation| operation.ret += BOUND);
    for operation in &mut serializable {
        if let Request::Range(Range { serializable, .. }) = &mut operation.request {
            *serializable = true;
        }
    }
    missing.retain(|operation| operation.member != Some(2));
    for operations in [late, serializable, missing] {
        assert!(check(&operations, &run).0.is_fail());
    }
}

#[test]
fn only_the_connected_quorum_must_serve() {
    let links = || [(2, 1), (3, 1)].into();
    let none = Condition::default;
    for fault in [
        bad_disks(&[1]),
        cut(&[(1, 2), (1, 3)]),
        Condition { down: [1].into(), ..none() },
        Condition { cut: links(), ..none() },
        Condition { undialable: links(), ..none() },
    ] {
        let run = run(3, fault);
        assert!(passes_without(&run, &[1]), "{run:?}");
        assert!(!passes_without(&run, &[1, 2]), "{run:?}");
        assert!(!passes_without(&run, &[3]), "{run:?}");
    }
}

#[test]
fn nothing_is_required_without_a_connected_quorum() {
    let mut mixed = cut(&[(2, 3)]);
    mixed.add(&bad_disks(&[1]));
    for fault in [bad_disks(&[1, 2]), mixed] {
        assert!(passes_without(&run(3, fault), &[1, 2, 3]));
    }
}

#[test]
fn a_quorum_that_needs_slow_disks_has_a_bound_in_fsyncs_and_round_trips() {
    let mut one_down = slow_disks(&[2], SECOND);
    one_down.down.insert(1);
    for fault in [slow_disks(&[1, 2, 3], SECOND), one_down] {
        let mut run = run(3, fault);
        run.round_trip = SECOND / 5;
        for (until, passes) in [(31, true), (32, false)] {
            let operations = probes(&run, |_, _, second| (10..until).contains(&second));
            assert_eq!(check(&operations, &run).0.is_pass(), passes, "{run:?}");
        }
    }
}

#[test]
fn a_slow_disk_extends_the_bound_for_no_quorum_of_fast_ones() {
    let run = run(3, slow_disks(&[1], SECOND));
    for (failing, passes) in [(1, true), (2, false)] {
        let fails = |member, _, second| member == failing && (10..25).contains(&second);
        assert_eq!(check(&probes(&run, fails), &run).0.is_pass(), passes);
    }
    assert!(!passes_without(&run, &[1]));
}

#[test]
fn the_bound_starts_again_when_the_quorum_returns() {
    let mut run = run(3, bad_disks(&[1]));
    run.conditions.extend([(15 * SECOND, bad_disks(&[1, 2])), (16 * SECOND, bad_disks(&[1]))]);
    for (until, passes) in [(25, true), (26, false)] {
        let operations = probes(&run, |_, _, second| (10..until).contains(&second));
        assert_eq!(check(&operations, &run).0.is_pass(), passes);
    }
}

#[test]
fn one_possible_leader_must_serve_all_that_are_linked_to_it() {
    let chain = run(3, cut(&[(1, 3)]));
    assert!(passes_without(&chain, &[1]) && passes_without(&chain, &[3]));
    assert!(!passes_without(&chain, &[2]) && !passes_without(&chain, &[1, 3]));
    // Member 1 reaches only member 2, so it cannot lead.
    let stranded = run(5, cut(&[(1, 3), (1, 4), (1, 5), (5, 2), (5, 3), (5, 4)]));
    assert!(passes_without(&stranded, &[1, 5]));
    assert!(!passes_without(&stranded, &[3, 4, 5]));
}

#[test]
fn a_busy_member_must_still_serve_renewals() {
    let busy = Condition { busy: [1].into(), ..Condition::default() };
    let run = run(3, busy);
    let fails = |member, service, second| member == 1 && service != Service::Renewal && second >= 10;
    assert!(check(&probes(&run, fails), &run).0.is_pass());
    assert!(!passes_without(&run, &[1]));
}

/// Renewals through `member` fail from second 20, and report from second 27 on that the lease is gone.
fn lose_lease(run: &Run, member: u32) -> Vec<Operation> {
    let fails =
        |other, service, second| other == member && service == Service::Renewal && (20..27).contains(&second);
    let mut operations = probes(run, fails);
    for operation in &mut operations {
        if operation.request == keep_alive(member.into()) && operation.call >= 27 * SECOND {
            operation.outcome = renewed(member.into(), 0);
        }
    }
    operations
}

#[test]
fn a_lease_renewed_on_time_through_the_quorum_must_survive() {
    let run = run(3, bad_disks(&[1]));
    let lost = lose_lease(&run, 2);
    assert!(check(&lost, &run).0.to_string().contains("lease 2 was renewed on time"));
    assert!(check(&lose_lease(&run, 1), &run).0.is_pass(), "its member is not in the quorum");

    let mut unrenewed = lost.clone();
    unrenewed.retain(|operation| !operation.is_unknown());
    assert!(check(&unrenewed, &run).0.is_pass(), "its client paused");

    let mut revoked = lost.clone();
    revoked[0].request = revoke(2);
    assert!(check(&revoked, &run).0.is_pass(), "a client revoked it");

    let mut interrupted = run;
    interrupted.conditions.extend([(21 * SECOND, bad_disks(&[1, 3])), (26 * SECOND, bad_disks(&[1]))]);
    assert!(check(&lost, &interrupted).0.is_pass(), "the quorum's disks hung");
}

#[test]
fn a_lease_must_survive_while_no_one_has_a_quorum() {
    let down = Condition { down: [1, 3].into(), ..Condition::default() };
    for (fault, passes) in [
        (down, false),
        (cut(&[(1, 2), (1, 3), (2, 3)]), false),
        // The other two have a quorum, and rightly let the lease expire.
        (cut(&[(1, 2), (2, 3)]), true),
    ] {
        let mut run = run(3, Condition::default());
        run.conditions.extend([(20 * SECOND, fault), (27 * SECOND, Condition::default())]);
        assert_eq!(check(&lose_lease(&run, 2), &run).0.is_pass(), passes, "{run:?}");
    }
}

#[test]
fn a_linked_replica_must_serve_and_no_replica_counts_towards_the_quorum() {
    let with_replicas = |fault| Run { replicas: [4, 5].into(), ..run(3, fault) };
    assert!(!passes_without(&with_replicas(bad_disks(&[1])), &[4]));
    assert!(passes_without(&with_replicas(cut(&[(1, 4), (2, 4), (3, 4)])), &[4]));
    assert!(passes_without(&with_replicas(bad_disks(&[1, 4, 5])), &[1, 4, 5]));
    assert!(!passes_without(&with_replicas(bad_disks(&[1, 4, 5])), &[2]));
    assert!(!passes_without(&with_replicas(cut(&[(1, 2), (1, 3)])), &[2, 3]));
}
