//! Runs `decide` on random observations, including contradictory ones that the model cannot produce.

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::model::url;
use crate::cluster::decide::decide;
use crate::cluster::world::{
    Condition, Data, Entry, Fallback, Goal, HostState, Identity, Intent, LogPosition, Machine, Next, Reach,
    Recovery, Restarts, Role, RunState, Suffrage, View, World,
};

const MACHINES: usize = 3;

#[test]
fn no_observation_fails_a_precondition() {
    let random = &mut StdRng::seed_from_u64(0);
    let mut kinds_of_step = Vec::new();
    for _ in 0..50_000 {
        let world = World {
            directory: "DIR".to_owned(),
            lacks_bootstrap_record: random.random_bool(0.2),
            machines: (0..MACHINES).map(|index| machine(random, index)).collect(),
            ..World::default()
        };
        let restore = Recovery::Restore { cluster_id: "a".to_owned() };
        let goal = Goal {
            restarts: pick(random, &[Restarts::Stopped, Restarts::All]),
            reboots: random.random_bool(0.2),
            recovery: pick(random, &[None, Some(Recovery::Force), Some(restore)]),
            ..Goal::default()
        };
        if let Next::Do(step) = decide(&world, &goal, &run_state(random))
            && !kinds_of_step.contains(&std::mem::discriminant(&step))
        {
            kinds_of_step.push(std::mem::discriminant(&step));
        }
    }
    assert_eq!(kinds_of_step.len(), 15, "every step but `Upload` and `Deliver` occurs");
}

fn pick<T: Clone>(random: &mut StdRng, choices: &[T]) -> T {
    choices[random.random_range(0..choices.len())].clone()
}

fn machine(random: &mut StdRng, index: usize) -> Machine {
    use Intent::{Join, Keep, Leave, Replace, Skip};
    Machine {
        name: format!("m{index}"),
        address: String::new(),
        has_moved: random.random_bool(0.1),
        direct_report: random.random_bool(0.1).then(|| view(random, Identity::default())),
        peer_urls: vec![url(if random.random_bool(0.1) { index + MACHINES } else { index })],
        role: pick(random, &[Role::Voter, Role::Witness, Role::Replica]),
        intent: pick(random, &[Keep, Skip, Join, Replace, Leave]),
        reach: match random.random_bool(0.9) {
            true => Reach::Reachable(Box::new(host(random, index))),
            false => Reach::Unreachable(String::new()),
        },
    }
}

fn host(random: &mut StdRng, index: usize) -> HostState {
    use Condition::{NotServing, Serving, Stopped, Unknown};
    let identity = Identity {
        cluster_id: pick(random, &["a", "a", "b"]).to_owned(),
        member_id: pick(random, &[index, index, 0]).to_string(),
    };
    let condition =
        pick(random, &[Stopped, Stopped, Serving, NotServing(String::new()), Unknown(String::new())]);
    HostState {
        data: pick(random, &[Data::None, Data::Incomplete, Data::Of(identity.clone())]),
        view: (condition == Serving || random.random_bool(0.2)).then(|| view(random, identity)),
        condition,
        is_settled: random.random(),
        is_enabled: random.random(),
        failure: random.random_bool(0.1).then(String::new),
        failure_with_change: random.random_bool(0.05).then(String::new),
        was_removed: random.random_bool(0.1),
        changes_data_directory: random.random_bool(0.1),
        fallback: pick(random, &[Fallback::None, Fallback::Needed, Fallback::Superseded]),
        ..HostState::default()
    }
}

fn view(random: &mut StdRng, identity: Identity) -> View {
    let entry = |index: usize| {
        random.random_bool(0.7).then(|| Entry {
            id: index.to_string(),
            name: pick(random, &[format!("m{index}"), String::new()]),
            peer_urls: vec![url(index)],
            suffrage: pick(random, &[Suffrage::Voter, Suffrage::Voter, Suffrage::Learner]),
            is_connected: random.random_bool(0.8),
        })
    };
    View {
        identity,
        members: (0..MACHINES).filter_map(entry).collect(),
        has_missing_files: random.random_bool(0.1),
        ..View::default()
    }
}

fn run_state(random: &mut StdRng) -> RunState {
    let halted_share = pick(random, &[0.0, 0.9]);
    RunState {
        started: (0..MACHINES).filter(|_| random.random_bool(0.2)).collect(),
        halted: (0..MACHINES).filter(|_| random.random_bool(halted_share)).collect(),
        log_ends: (0..random.random_range(0..=MACHINES))
            .map(|index| (index, LogPosition::default()))
            .collect(),
        survivor: pick(random, &[None, Some(0)]),
        forced: pick(random, &[None, Some(0)]),
        ..RunState::default()
    }
}
