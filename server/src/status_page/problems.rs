//! Decides what in a report needs attention, so that the page and `kelson status` agree.

use super::report::{Problem, Report};

/// Share of the quota from which the size is a problem, in percent.
const QUOTA_PERCENT: u128 = 80;
/// Number of entries from which a member's lag is a problem. A healthy member is behind by the entries in flight.
const LAG_ENTRIES: u64 = 1000;
/// Number of backup intervals without a backup that are a problem. `deploy/prometheus/` alerts at the same age.
const BACKUP_INTERVALS: u64 = 2;

/// Returns the problems of `report`, the critical ones first.
pub(super) fn find(report: &Report, has_leader: bool) -> Vec<Problem> {
    let mut problems = Vec::new();
    let mut add = |is_critical, text: String| problems.push(Problem { is_critical, text });
    let name_of = |id: &str| {
        let named = report
            .members
            .iter()
            .find(|member| member.id == id && !member.name.is_empty());
        named.map_or(id, |member| &member.name).to_owned()
    };
    if !has_leader {
        add(
            true,
            "No leader: this member cannot serve writes or linearizable reads.".to_owned(),
        );
    }
    for alarm in &report.alarms {
        let advice = match alarm.alarm.as_str() {
            "NOSPACE" => "puts are refused. Delete keys, compact, or raise the quota.",
            _ => "requests are refused until it is disarmed.",
        };
        add(
            true,
            format!(
                "{} alarm of member {}: {advice}",
                alarm.alarm,
                name_of(&alarm.member_id)
            ),
        );
    }
    for member in &report.members {
        let name = name_of(&member.id);
        if !member.is_connected {
            add(false, format!("Member {name} is unreachable."));
        } else if let Some(lag @ LAG_ENTRIES..) = member.lag_entries {
            add(false, format!("Member {name} is {lag} entries behind."));
        }
    }
    let in_use = u128::from(report.database.in_use_bytes);
    let percent = report
        .database
        .quota_bytes
        .and_then(|quota| (in_use * 100).checked_div(quota.into()));
    if let Some(percent @ QUOTA_PERCENT..) = percent {
        add(false, format!("The database uses {percent}% of its quota."));
    }
    if let Some(interval) = report.backup.interval_seconds {
        let is_overdue = match report.backup.scheduled_time_ms {
            Some(time) => {
                report.time_ms.saturating_sub(time) / 1000 > interval.saturating_mul(BACKUP_INTERVALS)
            }
            None => report.backup.scheduled_failures > 0,
        };
        if is_overdue {
            add(
                false,
                "The scheduled backup is overdue. The log has the cause.".to_owned(),
            );
        }
    }
    if report.watchers.slowest.iter().any(|watcher| watcher.is_blocked) {
        add(
            false,
            "A watch client does not keep up with its events.".to_owned(),
        );
    }
    problems
}

#[cfg(test)]
mod tests {
    use super::super::report::Member;
    use super::*;

    #[test]
    fn each_threshold_is_reported_once_it_is_reached() {
        let texts = |step: u64| {
            let mut report = Report::default();
            report.members.push(Member {
                id: "a1".to_owned(),
                is_connected: true,
                lag_entries: Some(999 + step),
                ..Member::default()
            });
            (report.database.in_use_bytes, report.database.quota_bytes) = (79 + step, Some(100));
            (report.backup.interval_seconds, report.backup.scheduled_time_ms) = (Some(60), Some(0));
            report.time_ms = (120 + step) * 1000;
            find(&report, true)
                .into_iter()
                .map(|problem| problem.text)
                .collect::<Vec<_>>()
        };
        assert!(texts(0).is_empty());
        assert_eq!(
            texts(1),
            [
                "Member a1 is 1000 entries behind.",
                "The database uses 80% of its quota.",
                "The scheduled backup is overdue. The log has the cause."
            ]
        );
    }
}
