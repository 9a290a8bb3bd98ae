//! Expands the table of `waits` into labeled rows, and selects those that `--only` names.

use anyhow::ensure;

use super::scenario::{Condition, Group, Scenario};
use super::target::Fixture;

/// One scenario under one condition, with its selected rows.
pub(super) struct Case<'a> {
    pub(super) fixture: Fixture,
    pub(super) scenario: &'a Scenario,
    pub(super) condition: Condition,
    /// The position of each selected row among the scenario's times, and its label.
    pub(super) rows: Vec<(usize, String)>,
}

/// Returns the cases that have a row whose label contains one of `patterns`, or all cases if there is no
/// pattern.
///
/// # Errors
/// If a pattern matches no row, so that a mistyped one cannot pass.
pub(super) fn select<'a>(groups: &'a [Group], patterns: &[String]) -> anyhow::Result<Vec<Case<'a>>> {
    let is_selected =
        |label: &str| patterns.is_empty() || patterns.iter().any(|pattern| label.contains(pattern));
    let mut cases = Vec::new();
    for group in groups {
        for scenario in &group.scenarios {
            for &condition in scenario.conditions {
                let label = |name| format!("{}: {name}{}", group.name, condition.suffix());
                let rows = scenario.names.iter().map(label).enumerate();
                cases.push(Case {
                    fixture: group.fixture,
                    scenario,
                    condition,
                    rows: rows.filter(|(_, label)| is_selected(label)).collect(),
                });
            }
        }
    }
    cases.retain(|case| !case.rows.is_empty());
    for pattern in patterns {
        let matches = labels(&cases).any(|label| label.contains(pattern));
        ensure!(matches, "no row contains {pattern:?}; `--list true` prints the rows");
    }
    Ok(cases)
}

/// Returns the labels of the selected rows, in the order of the run.
pub(super) fn labels<'a>(cases: &'a [Case<'_>]) -> impl Iterator<Item = &'a str> {
    cases.iter().flat_map(|case| &case.rows).map(|(_, label)| label.as_str())
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;

    use super::super::rows::groups;
    use super::*;

    #[test]
    fn every_row_has_its_own_label() {
        let (groups, mut seen) = (groups(), HashSet::new());
        let cases = select(&groups, &[]).unwrap();
        for label in labels(&cases) {
            assert!(seen.insert(label), "{label}");
        }
        assert!(seen.len() >= groups.len());
    }

    #[test]
    fn patterns_select_single_steps_in_the_order_of_the_table() {
        let groups = groups();
        let cases = select(&groups, &["AuthEnable".into(), "Status (100 ms".into()]).unwrap();
        let selected: Vec<&str> = labels(&cases).collect();
        assert_eq!(selected, ["maintenance: Status (100 ms link)", "auth: AuthEnable"]);
        assert_eq!(cases[1].scenario.names[cases[1].rows[0].0], "AuthEnable");
    }

    #[test]
    fn a_pattern_that_matches_no_row_is_an_error() {
        assert!(select(&groups(), &["RoleGet".into(), "RoleGot".into()]).is_err());
    }
}
