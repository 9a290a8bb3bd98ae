//! The bounds on the cost of a request, and [`check`], which compares a workload's shapes with them.

use std::collections::BTreeMap;
use std::ops::Add;

use crate::meter::{Cost, Measures};
use crate::requests::Size;
use crate::shape::Dimension::{Leases, Watchers};
use crate::shape::{Dimension, Shape, Workload};
use crate::trial::Trials;

/// What an operation, a key or an event counts for besides its bytes: about its decoded form.
const ITEM_BYTES: u64 = 128;

/// The multiples of a request's size that it may cost.
const PEAK_MULTIPLE: u64 = 6;
const ALLOCATED_MULTIPLE: u64 = 24;
const STEPS_MULTIPLE: u64 = 16;
/// The widest encoding is that of a range of a one-byte key, which grows from 7 to 61 bytes.
const LOGGED_MULTIPLE: u64 = 9;

/// What any request may cost in addition.
const CONSTANT: Cost =
    Cost { peak_bytes: 48 << 10, allocated_bytes: 96 << 10, steps: 32, logged_bytes: 8 << 10 };

/// The cost of ten times the size in one dimension, in percent. Buffers that double take the 20% above 1,000.
const TOUCHED_PERCENT: u64 = 1200;
/// The same for a dimension that the request does not touch. Fuller nodes of the index take the 25%
/// above 100.
const UNTOUCHED_PERCENT: u64 = 125;
/// The steps that ten times the watchers add to each event, because their tree is deeper.
const DEEPER_TREE_STEPS: u64 = 12;

/// The size from which a response may be streamed, in bytes. Its records are then read [`STREAMED_PASSES`]
/// times: until they turn out too large for one step, to measure them, and to send them.
const STREAMED_BYTES_MIN: u64 = 512 << 10;
const STREAMED_PASSES: u64 = 3;

/// How often a shape is measured before it counts as too expensive. Now and then a request finds one of the
/// member's long-lived buffers full, and pays for enlarging it on behalf of many others.
const ATTEMPTS: usize = 4;

/// Returns the most that a request of `size` may cost.
fn bound_by_size(size: Size) -> Measures {
    let bytes = size.request_bytes + size.response_bytes + size.record_bytes + size.items * ITEM_BYTES;
    let cost = Cost {
        peak_bytes: PEAK_MULTIPLE * bytes,
        allocated_bytes: ALLOCATED_MULTIPLE * (bytes + size.visited_bytes + size.visits * ITEM_BYTES),
        steps: STEPS_MULTIPLE * (size.items + size.visits),
        logged_bytes: LOGGED_MULTIPLE * size.request_bytes,
    };
    combine(cost.measures(), CONSTANT.measures(), u64::add)
}

/// Returns the most that a request of `size` may cost, if it cost `smaller` with a tenth of `dimension`.
fn bound_by_growth(workload: &Workload, dimension: Dimension, size: Size, smaller: Measures) -> Measures {
    let percent = if workload.touches(dimension) { TOUCHED_PERCENT } else { UNTOUCHED_PERCENT };
    let mut slack = CONSTANT;
    if dimension == Watchers {
        slack.steps += DEEPER_TREE_STEPS * size.items;
    }
    let [peak, allocated, steps, logged] =
        combine(smaller, slack.measures(), |cost, slack| (cost + slack) * percent / 100);
    let may_begin_streaming = workload.touches(dimension) && size.response_bytes >= STREAMED_BYTES_MIN;
    let passes = if may_begin_streaming { STREAMED_PASSES } else { 1 };
    [peak, passes * allocated, passes * steps, logged]
}

fn combine(one: Measures, other: Measures, combine: impl Fn(u64, u64) -> u64) -> Measures {
    std::array::from_fn(|measure| combine(one[measure], other[measure]))
}

/// Measures `workload` in each of `shapes`, and returns a line for each bound that it exceeds. The shapes
/// must include [`Shape::singles`].
pub async fn check(trials: &mut Trials, workload: &Workload, mut shapes: Vec<Shape>) -> Vec<String> {
    // Each shape follows the smaller ones, and the watchers and leases change as rarely as possible.
    shapes.sort_by_key(|shape| (shape.size(Watchers), shape.size(Leases), shape.0.len()));
    let (mut costs, mut failures) = (BTreeMap::new(), Vec::new());
    for shape in shapes {
        let (mut lowest, mut exceeded) = ([u64::MAX; 4], Vec::new());
        for _ in 0..ATTEMPTS {
            let (cost, size) = trials.run(workload, &shape).await;
            assert!(cost.steps > 0 && cost.peak_bytes > 0, "nothing was measured");
            println!("{workload:?} {shape:?}: {cost:?} {size:?}");
            lowest = combine(lowest, cost.measures(), u64::min);
            exceeded = excesses(lowest, bound_by_size(size), "its size");
            for dimension in &shape.0 {
                let bound = bound_by_growth(workload, *dimension, size, costs[&shape.without(*dimension)]);
                exceeded.extend(excesses(lowest, bound, &format!("a tenth of {dimension:?}")));
            }
            if exceeded.is_empty() {
                break;
            }
        }
        failures.extend(exceeded.iter().map(|excess| format!("{workload:?} {shape:?}: {excess}")));
        costs.insert(shape, lowest);
    }
    failures
}

/// Describes each measure of `cost` that is above `bound`, which follows from `basis`.
fn excesses(cost: Measures, bound: Measures, basis: &str) -> Vec<String> {
    let measures = Cost::NAMES.into_iter().zip(cost.into_iter().zip(bound));
    let exceeded = measures.filter(|(_, (cost, bound))| cost > bound);
    exceeded.map(|(name, (cost, bound))| format!("{cost} {name}, but {basis} allows {bound}")).collect()
}
