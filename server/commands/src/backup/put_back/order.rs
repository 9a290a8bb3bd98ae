//! The order of the writes. Kubernetes deletes an object whose owner is missing, so owners come first. Keys
//! are otherwise written in the order of their creation, which alone is not enough, because an object can be
//! older than its owner. Deletions come last, the newest first.

use std::collections::HashMap;

use super::plan::{Action, Step, Values, value_of};
use crate::backup::kubernetes::keys::Root;
use crate::backup::kubernetes::references::{Dependency, Metadata};
use crate::common::output::CommandError;

/// Returns the steps that change a key. The puts keep their order, except that each follows the objects that
/// it depends on. The deletions come last, when no restored object refers to the deleted ones any more.
pub(super) fn of_changes<'a>(
    steps: &'a [Step],
    values: &dyn Values,
    root: &Root,
) -> Result<Vec<&'a Step>, CommandError> {
    let puts: Vec<_> = steps.iter().filter(|step| step.writes()).collect();
    let (mut places, mut owner_uids) = (HashMap::new(), vec![Vec::new(); puts.len()]);
    for (place, step) in puts.iter().enumerate().filter(|(_, step)| root.contains(&step.key)) {
        let value = value_of(values, &step.key)?;
        if let Some(metadata) = Metadata::of(&value) {
            let dependencies = Dependency::all_of(root, &step.key, &value, &metadata).into_iter();
            let targets = dependencies.flat_map(|dependency| dependency.targets);
            owner_uids[place] = targets.map(|target| target.uid).filter(|uid| !uid.is_empty()).collect();
            places.insert(metadata.uid, place);
        }
    }
    let owners =
        owner_uids.iter().map(|uids| uids.iter().filter_map(|uid| places.get(uid).copied()).collect());
    let ordered = owners_first(owners.collect()).into_iter().map(|place| puts[place]);
    let deletions = steps.iter().filter(|step| step.action == Action::Delete);
    Ok(ordered.chain(deletions).collect())
}

/// Returns the places of `owners` in ascending order, except that each follows those that it lists. A cycle
/// is cut where the search meets it.
fn owners_first(mut owners: Vec<Vec<usize>>) -> Vec<usize> {
    let (mut order, mut is_visited) = (Vec::new(), vec![false; owners.len()]);
    let mut path = Vec::new();
    for first in 0..owners.len() {
        path.extend((!std::mem::replace(&mut is_visited[first], true)).then_some(first));
        while let Some(&place) = path.last() {
            match owners[place].pop() {
                Some(owner) => {
                    path.extend((!std::mem::replace(&mut is_visited[owner], true)).then_some(owner))
                }
                None => order.extend(path.pop()),
            }
        }
    }
    order
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_object_follows_its_owners_and_a_cycle_loses_none() {
        assert_eq!(owners_first(vec![vec![], vec![3], vec![], vec![4, 0], vec![]]), [0, 4, 3, 1, 2]);
        assert_eq!(owners_first(vec![vec![1], vec![0], vec![2]]), [1, 0, 2]);
    }
}
