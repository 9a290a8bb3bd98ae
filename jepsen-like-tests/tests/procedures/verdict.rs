//! Checks the history of a drill.
//!
//! Some procedures lose writes by design, and the checkers expect one history without gaps. So the calls
//! beyond the restored revision are removed, after checking that this revision is no older than the procedure
//! promises, and a revision bump is subtracted.

use kelson_jepsen::check::{self, Evidence, Limits};
use kelson_jepsen::history::{History, MemberSummary, Record};
use serde_json::Value;

/// The checkers that apply. A procedure takes the cluster down on purpose, and the clients hold no leases.
const CHECKERS: [&str; 6] = ["order", "wgl", "cycle", "watch", "durability", "convergence"];

/// More revisions than a drill makes.
const REVISIONS_MAX: u64 = 1_000_000;

/// The writes that a procedure is allowed to lose. Times are the recorder's.
#[derive(Clone, Copy)]
pub struct Loss {
    /// The revision that must survive.
    pub floor: i64,
    /// When the original cluster stopped.
    pub stopped: u64,
    /// When the last attempt to restore it began. What an earlier attempt acknowledged is lost as a whole.
    pub resumed: u64,
}

/// Where the restored cluster continued.
#[derive(Clone, Copy)]
pub struct Fork {
    /// The newest revision of the original cluster that it has.
    pub kept: i64,
    /// Its own revision before its first write, which a bump has raised above `kept`.
    pub base: i64,
}

/// Returns the history as if the lost writes had never been attempted.
pub fn without_loss(history: &History, loss: Loss, fork: Fork) -> History {
    assert!(
        fork.kept >= loss.floor,
        "the cluster continues from revision {}, and revision {} had to survive",
        fork.kept,
        loss.floor
    );
    let lost = history.operations().into_iter().filter(|operation| {
        let is_beyond = operation.response().is_some_and(|response| response.header().revision > fork.kept);
        operation.call < loss.resumed && (is_beyond || operation.call >= loss.stopped)
    });
    let lost: std::collections::HashSet<u64> = lost.map(|operation| operation.id).collect();
    let kept = history.records.iter().filter(|record| match record {
        Record::Call(call) => !lost.contains(&call.id),
        Record::Return(done) => !lost.contains(&done.id),
        _ => true,
    });
    let records = kept.cloned().collect();
    rewritten(&History { records }, &|name, number| {
        let is_revision = name.ends_with("revision") || name == "mod";
        let (kept, base) = (fork.kept as u64, fork.base as u64);
        (is_revision && (base..base + REVISIONS_MAX).contains(&number)).then(|| number - base + kept)
    })
}

/// Returns `history` with the numbers replaced for which `new` returns one, given their field's name.
fn rewritten(history: &History, new: &impl Fn(&str, u64) -> Option<u64>) -> History {
    let records = history.records.iter().map(|record| {
        let mut value = serde_json::to_value(record).expect("a record is JSON");
        rewrite(&mut value, new);
        serde_json::from_value(value).expect("only numbers have changed")
    });
    History { records: records.collect() }
}

fn rewrite(value: &mut Value, new: &impl Fn(&str, u64) -> Option<u64>) {
    match value {
        Value::Array(items) => items.iter_mut().for_each(|item| rewrite(item, new)),
        Value::Object(fields) => {
            for (name, field) in fields {
                match field.as_u64().and_then(|number| new(name, number)) {
                    Some(number) => *field = number.into(),
                    None => rewrite(field, new),
                }
            }
        }
        _ => {}
    }
}

/// Fails unless every checker passes.
pub fn assert_passes(history: &History, members: &[MemberSummary]) {
    // A restore from a snapshot continues the history under another cluster id.
    let history = rewritten(history, &|name, _| (name == "cluster_id").then_some(1));
    // Some procedures begin or end on etcd.
    let limits = Limits { allows_early_headers: true, ..Limits::default() };
    let reports = check::all(&Evidence::new(&history, members), &limits);
    for checker in CHECKERS {
        let report = reports.iter().find(|report| report.checker == checker);
        let verdict = &report.expect("the checker exists").verdict;
        assert!(verdict.is_pass(), "{checker}: {verdict}");
    }
}
