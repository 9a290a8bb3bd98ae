//! Finds the members whose wall clocks are wrong, from the offsets that the members have measured. No I/O.

use kelson_shared::status::problem_kind::{CLOCK_SKEW_MS_MAX, ProblemKind};
use kelson_shared::status::report::Report;
use kelson_shared::status::units::seconds;

use super::finding::Finding;

/// Returns a finding for each member whose clock differs from that of a majority. If the clocks differ and no
/// majority agrees, it returns one finding that blames no member.
pub(super) fn skew(reports: &[&Report]) -> Vec<Finding> {
    let Some(report) = reports.iter().max_by_key(|report| offsets(report).len()) else {
        return Vec::new();
    };
    let clocks = offsets(report);
    let [earliest, .., latest] = clocks[..] else {
        return Vec::new();
    };
    let differ = |one: i64, other: i64| one.abs_diff(other) > CLOCK_SKEW_MS_MAX;
    let finding = |(offset, id): (i64, &str), (reference, reference_id): (i64, &str), is_blamed: bool| {
        let text = format!(
            "The clock of member {} is {} {} that of {}.",
            report.name_of(id),
            seconds(offset.abs_diff(reference).saturating_add(500) / 1000),
            if offset > reference { "ahead of" } else { "behind" },
            report.name_of(reference_id)
        );
        Finding::new(ProblemKind::ClockSkew, is_blamed.then_some(id), text)
    };
    let median = clocks[clocks.len() / 2];
    let outliers: Vec<_> = clocks.iter().filter(|(offset, _)| differ(*offset, median.0)).collect();
    if outliers.is_empty() || 2 * outliers.len() >= clocks.len() {
        return differ(earliest.0, latest.0).then(|| finding(latest, earliest, false)).into_iter().collect();
    }
    outliers.into_iter().map(|clock| finding(*clock, median, true)).collect()
}

/// Returns the offset in milliseconds and the id of each member whose clock `report` has measured, the
/// earliest clock first.
fn offsets(report: &Report) -> Vec<(i64, &str)> {
    let members = report.members.iter();
    let mut offsets: Vec<_> =
        members.filter_map(|member| Some((member.clock_offset_ms?, &*member.id))).collect();
    offsets.sort_unstable();
    offsets
}

#[cfg(test)]
mod tests {
    use kelson_shared::status::report::Member;

    use super::*;

    #[test]
    fn a_member_is_blamed_only_against_a_majority() {
        for (offsets, expected) in [
            (&[0][..], ""),
            (&[0, 0, 1000], ""),
            (&[0, 0, 1001], "2"),
            (&[0, 600_000, 600_003], "0"),
            (&[0, -5000, 0, 5000, 0], "1 3"),
            (&[0, 5000], "cluster"),
            (&[0, -700, 700], "cluster"),
            (&[0, i64::MIN, i64::MAX], "cluster"),
        ] {
            let member = |(id, offset): (usize, &i64)| Member {
                id: id.to_string(),
                clock_offset_ms: Some(*offset),
                ..Member::default()
            };
            let report =
                Report { members: offsets.iter().enumerate().map(member).collect(), ..Report::default() };
            let findings = skew(&[&report, &Report::default()]);
            let blamed = findings.iter().map(|found| found.member_id.as_deref().unwrap_or("cluster"));
            assert_eq!(blamed.collect::<Vec<_>>().join(" "), expected, "{offsets:?}");
        }
    }
}
