//! Checks a simulated run's history with the same checkers that runs of real processes use.

use std::time::Duration;

use super::plan::Plan;
use crate::check::coverage::Tally;
use crate::check::{Evidence, Limits, Verdict, cycle, durability, lease, order, watch, wgl};
use crate::history::History;

/// Longest time between two checkpoints of a lease that the leader has not renewed. Source: `STEP_MIN` of the
/// member's lease expiry.
const CHECKPOINT_STEP: Duration = Duration::from_secs(5);

/// Asks the checkers about a run: what was found, by the first of them that found something (undecided
/// counts), and what the run tried.
pub fn judge(history: &History, plan: &Plan) -> (Result<(), String>, Tally) {
    let evidence = Evidence::new(history, &[]);
    let (mut limits, patience) = (Limits::default(), u64::from(plan.patience()));
    limits.last_event *= patience;
    limits.lease_late *= patience;
    limits.lease_late_after_leader *= patience;
    let step = plan.lease_checkpoint_interval().min(CHECKPOINT_STEP).as_nanos() as u64;
    let (verdict, timeline) = order::check(&evidence);
    let known = timeline.as_ref();
    let verdict = accept("order", &verdict)
        .and_then(|()| accept("watch", &watch::check(&evidence, known, &limits)))
        .and_then(|()| accept("lease", &lease::check_with(&evidence, known, &limits, Some(step))))
        .and_then(|()| accept("wgl", &wgl::check(&evidence, known, &limits)))
        .and_then(|()| accept("cycle", &cycle::check(&evidence)))
        .and_then(|()| accept("durability", &durability::check(&evidence)));
    (verdict, Tally::of(&evidence, known))
}

/// Turns any verdict but a pass into an error that names `checker`.
pub fn accept(checker: &str, verdict: &Verdict) -> Result<(), String> {
    if verdict.is_pass() { Ok(()) } else { Err(format!("{checker}: {verdict}")) }
}
