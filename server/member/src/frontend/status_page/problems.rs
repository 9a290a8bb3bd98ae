//! Decides what in a report needs attention, so that the page, `kelson status` and `kelson doctor` agree. The
//! thresholds are those of the table in [`kelson_shared::status::problem_kind`].

use kelson_archive::deletion::is_lock;
use kelson_archive::member::Task;
use kelson_raft::space::QUOTA_ROOM_PERCENT;
use kelson_shared::status::dial_cause::Cause;
use kelson_shared::status::problem::{NearExpiry, expiry, frequent_elections};
use kelson_shared::status::problem_kind::{
    ARCHIVE_SECONDS, BACKUP_INTERVALS, DISK_ALARM_REMEDY, FULL_QUOTA_REMEDY, HISTORY_REMEDY,
    IMMUTABLE_ARCHIVE_REMEDY, LAG_ENTRIES, NEAR_QUOTA_MINUTES, NOSPACE_LINK, ProblemKind, QUOTA_ALARM_REMEDY,
    QUOTA_PERCENT, SLOW_FSYNC_MS,
};
use kelson_shared::status::report::{Alarm, FlawedRule, Member, PrefixQuota, Problem, Report, Runaway};
use kelson_shared::status::units::{bytes, micros, percent, seconds};
use kelson_storage::disk::DiskSpace;

use crate::api::services::{self, volumes};

/// Returns the problems that `report` shows, in the order of [`sort`].
pub(super) fn find(report: &Report, has_leader: bool) -> Vec<Problem> {
    let mut problems = Vec::new();
    if !has_leader {
        let text = "No leader: this member cannot serve writes or linearizable reads.";
        problems.push(Problem::new(ProblemKind::NoLeader, None, text));
    }
    problems.extend(report.alarms.iter().map(|raised| alarm(report, raised)));
    for member in &report.members {
        let name = report.name_of(&member.id);
        problems.extend(contact(report, member, name));
        problems.extend(disk_speed(member, name));
        problems.extend(disk_space(member, name));
        problems.extend(entry_delivery(report, member, name));
        if member.id != report.member_id {
            problems.extend(peer_certificate(report, member, name));
        }
    }
    problems.extend(one_way_links(report));
    problems.extend(frequent_elections(report));
    problems.extend(own_certificates(report));
    problems.extend(report.quotas.runaways.iter().map(runaway));
    problems.extend(quota(report));
    problems.extend(compaction_near_quota(report));
    problems.extend(report.quotas.prefixes.iter().filter_map(prefix_quota));
    problems.extend(report.quotas.flawed_rules.iter().map(prefix_rule));
    problems.extend(backup(report));
    problems.extend(archive(report));
    problems.extend(report.backup.is_plaintext.then(|| {
        let text = "The data is encrypted, but its backups are not, so a new destination gets none.";
        Problem::new(ProblemKind::PlaintextBackup, Some(&report.member_id), text)
    }));
    problems.extend(report.downgrade.as_ref().map(|version| {
        let text =
            format!("A downgrade to {version} is enabled, and keeps the features of later releases off.");
        Problem::new(ProblemKind::Downgrade, None, text)
    }));
    if report.unsafe_no_fsync {
        let text = "The member runs with --unsafe-no-fsync, so a power loss can lose acknowledged writes or corrupt its data.";
        problems.push(Problem::new(ProblemKind::UnsafeNoFsync, Some(&report.member_id), text));
    }
    if report.watchers.slowest.iter().any(|watcher| watcher.is_blocked) {
        let text = "A watch client does not keep up with its events.";
        problems.push(Problem::new(ProblemKind::SlowWatcher, Some(&report.member_id), text));
    }
    sort(&mut problems);
    problems
}

/// Puts the critical problems first, and advice last. A missing file or quorum, or a superseded replica,
/// comes first of all, because the other remedies could lose data or need a quorum.
pub(super) fn sort(problems: &mut [Problem]) {
    problems.sort_by_key(|problem| {
        let is_first = matches!(
            problem.kind(),
            Some(ProblemKind::MissingFile | ProblemKind::Superseded | ProblemKind::NoQuorum)
        );
        (!is_first, !problem.is_critical, problem.severity)
    });
}

/// Adds what is wrong with the volumes and the files of this member to the problems of its `report`.
pub(super) fn add_local(context: &services::Member, report: &mut Report) {
    let member_id = Some(report.member_id.as_str());
    let found = volumes::warnings(context.node.volumes(), context.limits.quota_bytes()).into_iter();
    (report.problems).extend(found.map(|problem| Problem::new(problem.kind, member_id, problem.symptom)));
    if let Some(path) = context.node.missing_file() {
        // The stall is only a consequence.
        (report.problems).retain(|problem| {
            problem.kind() != Some(ProblemKind::StalledDisk) || problem.member_id.as_deref() != member_id
        });
        let text =
            format!("{} was deleted, moved or replaced, so the member refuses writes.", path.display());
        let problem = Problem::new(ProblemKind::MissingFile, member_id, text);
        report.problems.push(problem);
    }
    if context.node.is_superseded() {
        let text =
            "Another cluster has replaced the voters of this replica, so it refuses reads and watches.";
        report.problems.push(Problem::new(ProblemKind::Superseded, member_id, text));
    }
}

fn alarm(report: &Report, alarm: &Alarm) -> Problem {
    let about = |effect: &str| {
        let text = format!("{} alarm of member {}: {effect}", alarm.alarm, report.name_of(&alarm.member_id));
        Problem::about(ProblemKind::Alarm, &alarm.member_id, text)
    };
    // An alarm does not record whether a disk or the quota has raised it.
    let mut free = report.members.iter().filter_map(|member| member.disk_free_bytes);
    let has_full_disk = free.any(|free| free < DiskSpace::CRITICAL_BYTES);
    let fills_quota = report.database.quota_bytes.is_some_and(|quota| {
        u128::from(report.database.in_use_bytes) * 100 >= u128::from(quota) * u128::from(QUOTA_ROOM_PERCENT)
    });
    let problem = match alarm.alarm.as_str() {
        "NOSPACE" if has_full_disk && !fills_quota => {
            about("puts are refused, and a disk is full.").with_remedy(DISK_ALARM_REMEDY)
        }
        "NOSPACE" => match history(report, QUOTA_ROOM_PERCENT) {
            Some(history) => about(&format!("puts are refused.{history}")).with_remedy(HISTORY_REMEDY),
            None => {
                about(&format!("puts are refused.{}", largest_prefix(report))).with_remedy(QUOTA_ALARM_REMEDY)
            }
        },
        _ => return about("requests are refused until it is disarmed."),
    };
    Problem { link: Some(NOSPACE_LINK.to_owned()), ..problem }
}

/// Returns a space and a sentence about the history, if compacting it is enough to bring the database below
/// `quota_percent` of its quota.
fn history(report: &Report, quota_percent: u64) -> Option<String> {
    let database = &report.database;
    let limit = u128::from(database.quota_bytes?) * u128::from(quota_percent) / 100;
    let live = database.live_bytes?;
    (u128::from(live) < limit && u128::from(database.in_use_bytes) >= limit).then(|| {
        let history = bytes(database.in_use_bytes - live);
        format!(" History takes {history} of the {} in use.", bytes(database.in_use_bytes))
    })
}

/// Returns a space and a sentence about the largest prefix, or nothing if key names are hidden.
fn largest_prefix(report: &Report) -> String {
    let database = &report.database;
    let Some(largest) = &database.largest_prefix else {
        return String::new();
    };
    format!(
        " The largest {} is {}, with {} of the {} in use, not counting its history.",
        if largest.is_prefix { "prefix" } else { "key" },
        largest.name,
        bytes(largest.bytes),
        bytes(database.in_use_bytes)
    )
}

fn contact(report: &Report, member: &Member, name: &str) -> Option<Problem> {
    if member.is_connected {
        let lag = member.lag_entries.filter(|lag| *lag >= LAG_ENTRIES)?;
        return Some(Problem::about(
            ProblemKind::Lag,
            &member.id,
            format!("Member {name} is {lag} entries behind."),
        ));
    }
    // A one-way link is the more exact description.
    let dials_in =
        (report.one_way_links.iter()).any(|link| link.from_id == member.id && link.to_id == report.member_id);
    (!dials_in).then(|| {
        let (why, remedy) = dial_cause(member).explain(false);
        let text = format!("Member {name} is unreachable: {why}.");
        Problem::about(ProblemKind::Unreachable, &member.id, text).with_remedy(remedy)
    })
}

/// Returns why the reporting member cannot dial `member`.
fn dial_cause(member: &Member) -> Cause {
    member.dial_error.as_deref().map_or(Cause::Unknown, Cause::of)
}

fn disk_speed(member: &Member, name: &str) -> Option<Problem> {
    if let Some(stall) = &member.stall {
        let part = if stall.part == "wal" { "WAL" } else { "database" };
        let text = format!(
            "The disk of member {name} is stalled: its {part} has made no progress for {}.",
            seconds(stall.seconds)
        );
        return Some(Problem::about(ProblemKind::StalledDisk, &member.id, text));
    }
    let fsync = member.fsync_us.filter(|fsync| *fsync >= SLOW_FSYNC_MS * 1000)?;
    let text = format!("The disk of member {name} is slow: an fsync takes {}.", micros(fsync));
    Some(Problem::about(ProblemKind::SlowDisk, &member.id, text))
}

fn disk_space(member: &Member, name: &str) -> Option<Problem> {
    let (free, total) = member.disk_free_bytes.zip(member.disk_total_bytes)?;
    if free >= DiskSpace::new(free, total).warning_bytes() {
        return None;
    }
    let is_full = free < DiskSpace::CRITICAL_BYTES;
    let text = format!(
        "The disk of member {name} is {}: {} ({}) is free, and the member stops when a write fails.",
        if is_full { "full" } else { "nearly full" },
        bytes(free),
        percent(free, total),
    );
    Some(Problem::about(ProblemKind::FullDisk, &member.id, text).critical_if(is_full))
}

/// Returns what `member` has observed about the links that carry its entries and its forwarded writes.
fn entry_delivery(report: &Report, member: &Member, name: &str) -> Vec<Problem> {
    let narrow = member.narrow_links.iter().map(|id| {
        let text = format!(
            "The link from {name} to member {} is too narrow for the writes: entries take seconds to arrive.",
            report.name_of(id)
        );
        Problem::about(ProblemKind::NarrowLink, id, text)
    });
    let lost = member.cannot_send_entries.then(|| {
        let text = format!(
            "Member {name} has stepped down, because heartbeats passed between it and a quorum, and writes did not."
        );
        Problem::about(ProblemKind::CannotSendEntries, &member.id, text)
    });
    let unforwarded = member.cannot_forward_to.iter().map(|id| {
        let text = format!(
            "Member {name} can connect to member {}, but the writes that it forwards there do not arrive.",
            report.name_of(id)
        );
        Problem::about(ProblemKind::CannotForward, &member.id, text)
    });
    narrow.chain(lost).chain(unforwarded).collect()
}

fn one_way_links(report: &Report) -> impl Iterator<Item = Problem> {
    report.one_way_links.iter().map(|link| {
        let (from, to) = (report.name_of(&link.from_id), report.name_of(&link.to_id));
        let text = format!("One-way link: member {from} can dial {to}, but {to} cannot dial {from}.");
        // Only the member whose dial fails knows the error.
        let dialed = (report.members.iter())
            .find(|member| member.id == link.from_id && link.to_id == report.member_id);
        let (_, remedy) = dialed.map_or(Cause::Unknown, dial_cause).explain(true);
        Problem::about(ProblemKind::OneWayLink, &link.from_id, text).with_remedy(remedy)
    })
}

fn peer_certificate(report: &Report, member: &Member, name: &str) -> Option<Problem> {
    let NearExpiry { when, has_expired } = expiry(report, member.certificate_expiry_ms?)?;
    let text = format!("A certificate of member {name} {when}.");
    Some(Problem::about(ProblemKind::Certificate, &member.id, text).critical_if(has_expired))
}

fn own_certificates(report: &Report) -> impl Iterator<Item = Problem> {
    report.certificates.iter().filter_map(|certificate| {
        let NearExpiry { when, has_expired } = expiry(report, certificate.expiry_ms)?;
        let (flag, name) = (&certificate.flag, report.name_of(&report.member_id));
        let advice = if flag.ends_with("auto-tls") {
            "Delete fixtures/ in the data directory, and restart the member."
        } else if flag.ends_with("ca-file") {
            "Add a renewed copy to the file, or remove the CA if nothing depends on it."
        } else {
            "Replace the file and its key, which needs no restart."
        };
        let subject = &certificate.subject;
        let text = format!("A certificate of member {name} {when}: \"{subject}\" of --{flag}.");
        Some(
            Problem::about(ProblemKind::Certificate, &report.member_id, text)
                .with_remedy(advice)
                .critical_if(has_expired),
        )
    })
}

/// Blames no member, so that the doctor reports each resource only once.
fn runaway(runaway: &Runaway) -> Problem {
    let subject = match &runaway.resource {
        Some(resource) => format!("The resource {resource}"),
        None => "A Kubernetes resource".to_owned(),
    };
    let text = if runaway.is_refused {
        let namespace = runaway.namespace.as_ref().map(|name| format!(", mostly in the namespace {name}"));
        format!(
            "{subject} has grown to {}{}, and fills the quota. Its new objects are refused, and other resources can still be written.",
            bytes(runaway.bytes),
            namespace.unwrap_or_default()
        )
    } else {
        format!("{subject} is rewritten so fast that its history fills the quota, so its updates are slowed.")
    };
    let problem = Problem::new(ProblemKind::Runaway, None, text).critical_if(runaway.is_refused);
    Problem { subject: Some(subject), ..problem }
}

fn quota(report: &Report) -> Option<Problem> {
    let database = &report.database;
    let percent = (u128::from(database.in_use_bytes) * 100).checked_div(database.quota_bytes?.into())?;
    // A runaway is the more exact description, and the largest prefix may be another one.
    if percent < QUOTA_PERCENT.into() || !report.quotas.runaways.is_empty() {
        return None;
    }
    let problem = |cause: String| {
        let text = format!("The database uses {percent}% of its quota.{cause}");
        Problem::new(ProblemKind::Quota, Some(&report.member_id), text)
    };
    // Kubernetes' history goes on into the reserve above the quota, and is then compacted.
    let has_reserve = report.quotas.is_used_by_kubernetes && report.quotas.compacts_near_quota;
    let is_used_up = if has_reserve { database.live_bytes >= database.quota_bytes } else { percent >= 100 };
    // Under an alarm, that is the fault.
    let is_full = is_used_up && report.alarms.is_empty();
    Some(match history(report, QUOTA_PERCENT) {
        Some(history) => problem(history).with_remedy(HISTORY_REMEDY).critical_if(is_full),
        None if is_full => problem(largest_prefix(report)).with_remedy(FULL_QUOTA_REMEDY).critical_if(true),
        None => problem(largest_prefix(report)),
    })
}

fn compaction_near_quota(report: &Report) -> Option<Problem> {
    let age = report.quotas.compaction_age_seconds?;
    let text = format!(
        "History was discarded {} ago, because the database was near its quota or short of disk space.",
        seconds(age)
    );
    (age < NEAR_QUOTA_MINUTES * 60)
        .then(|| Problem::new(ProblemKind::CompactionNearQuota, Some(&report.member_id), text))
}

fn prefix_quota(usage: &PrefixQuota) -> Option<Problem> {
    let is_nearly_full =
        u128::from(usage.bytes) * 100 >= u128::from(usage.limit_bytes) * u128::from(QUOTA_PERCENT);
    if !is_nearly_full && !usage.is_full {
        return None;
    }
    let subject = match &usage.prefix {
        Some(prefix) => format!("The prefix {prefix}"),
        None => format!("A prefix of rule {}", usage.rule),
    };
    let (share, limit) = (percent(usage.bytes, usage.limit_bytes), bytes(usage.limit_bytes));
    let effect = if usage.is_full { ", and refuses new keys" } else { "" };
    let text = format!("{subject} uses {share} of its quota of {limit}{effect}.");
    let problem = Problem::new(ProblemKind::PrefixQuota, None, text).critical_if(usage.is_full);
    Some(Problem { subject: Some(subject), ..problem })
}

/// Blames no member, so that the doctor reports a rule that all members have only once.
fn prefix_rule(FlawedRule { rule, cause }: &FlawedRule) -> Problem {
    let text = match rule {
        Some(rule) => format!("The rule \"{rule}\" of --quota-prefix-bytes {cause}."),
        None => format!("A rule of --quota-prefix-bytes {cause}."),
    };
    Problem { subject: Some(text.clone()), ..Problem::new(ProblemKind::PrefixRule, None, text) }
}

fn backup(report: &Report) -> Option<Problem> {
    let interval = report.backup.interval_seconds?;
    let is_overdue = match report.backup.scheduled_time_ms {
        Some(time) => report.time_ms.saturating_sub(time) / 1000 > interval.saturating_mul(BACKUP_INTERVALS),
        None => report.backup.scheduled_failures > 0,
    };
    let text = "The scheduled backup is overdue.";
    is_overdue.then(|| Problem::new(ProblemKind::Backup, Some(&report.member_id), text))
}

/// The age of the archive from which an upload that has failed is a problem, in seconds. A busy cluster has
/// then repeated it several times.
const FAILING_UPLOAD_SECONDS: u64 = 20;

fn archive(report: &Report) -> Option<Problem> {
    let archive = report.archive.as_ref()?;
    let has_never_worked = archive.newest_time_ms.is_none() && archive.error.is_some();
    let cannot_upload = archive.age_seconds >= FAILING_UPLOAD_SECONDS
        && archive.error.as_ref().is_some_and(|error| error.contains(Task::Upload.action()));
    let cause = archive.error.as_ref().map(|error| format!(" Last failure: {error}"));
    let (age, cause) =
        (kelson_shared::status::units::seconds(archive.age_seconds), cause.unwrap_or_default());
    let text = if has_never_worked || cannot_upload || archive.age_seconds >= ARCHIVE_SECONDS {
        format!("The changes of the last {age} cannot be restored from the archive.{cause}")
    } else if let [error] = &archive.upkeep_errors[..]
        && error.contains(Task::Prune.action())
        && is_lock(error)
    {
        let text = format!("The bucket keeps expired files of the archive immutable: {error}");
        let problem = Problem::new(ProblemKind::Archive, Some(&report.member_id), text);
        return Some(problem.with_remedy(IMMUTABLE_ARCHIVE_REMEDY));
    } else if !archive.upkeep_errors.is_empty() {
        let errors = archive.upkeep_errors.join("; ");
        format!("The archive grows without bound, or gets no new base: {errors}")
    } else {
        return None;
    };
    Some(Problem::new(ProblemKind::Archive, Some(&report.member_id), text))
}

#[cfg(test)]
mod tests {
    use kelson_shared::status::report::{Archive, Certificate, Election, Link, Quotas, Row, Stall};

    use super::*;

    #[test]
    fn only_an_immutable_file_gets_the_remedy_for_a_bucket_that_keeps_files() {
        for (error, is_immutable) in [
            ("cannot prune the archive: 403 Forbidden: RetentionPolicyNotMet", true),
            ("cannot prune the archive: Conflict BlobImmutableDueToLegalHold (code: 409)", true),
            ("cannot prune the archive: DELETE /immutable-worm/a: 403 Forbidden: AccessDenied", false),
            ("cannot archive a base: 403 Forbidden: RetentionPolicyNotMet", false),
        ] {
            let report = Report {
                archive: Some(Archive { upkeep_errors: vec![error.to_owned()], ..Archive::default() }),
                ..Report::default()
            };
            let text = archive(&report).unwrap().text;
            assert!(text.contains(error), "{text}");
            assert_eq!(text.contains("Raise --archive-retention"), is_immutable, "{text}");
        }
    }

    #[test]
    fn uploads_that_fail_are_reported_long_before_the_archive_is_old() {
        for (age_seconds, error, is_reported) in [
            (19, Some("cannot upload a segment: 503"), false),
            (20, Some("cannot upload a segment: 503"), true),
            (60, Some("cannot list the archive: 503"), false),
            (60, None, false),
        ] {
            let error = error.map(str::to_owned);
            let state = Archive { age_seconds, newest_time_ms: Some(1), error, ..Archive::default() };
            let report = Report { archive: Some(state), ..Report::default() };
            assert_eq!(archive(&report).is_some(), is_reported, "{age_seconds} s");
        }
    }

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
            report.archive = Some(Archive { age_seconds: 299 + step, ..Archive::default() });
            let election = Election {
                former_leader_id: Some("b2".to_owned()),
                text: "a timeout".to_owned(),
                ..Election::default()
            };
            report.elections = vec![election; 3 + step as usize];
            find(&report, true).into_iter().map(|problem| problem.parts.symptom).collect::<Vec<_>>()
        };
        assert!(texts(0).is_empty());
        assert_eq!(
            texts(1),
            [
                "Member a1 is 1000 entries behind.",
                "The leader has changed 4 times in 15 minutes; the last time: a timeout.",
                "The scheduled backup is overdue.",
                "The changes of the last 5 min cannot be restored from the archive.",
                "The database uses 80% of its quota.",
            ]
        );
    }

    /// Returns the kinds of the problems of a report by member `a1` about `b2`, each critical one with a `!`.
    fn kinds(change: impl FnOnce(&mut Report, &mut Member)) -> String {
        let mut report = Report { member_id: "a1".to_owned(), time_ms: 1000, ..Report::default() };
        let mut peer = Member { id: "b2".to_owned(), is_connected: true, ..Member::default() };
        change(&mut report, &mut peer);
        report.members.push(peer);
        let kind = |problem: Problem| problem.kind + if problem.is_critical { "!" } else { "" };
        find(&report, true).into_iter().map(kind).collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn a_member_without_a_health_report_has_no_problem() {
        assert_eq!(kinds(|_, _| {}), "");
    }

    #[test]
    fn a_disk_is_slow_from_100_ms_and_a_stall_comes_first() {
        assert_eq!(kinds(|_, peer| peer.fsync_us = Some(99_999)), "");
        assert_eq!(kinds(|_, peer| peer.fsync_us = Some(100_000)), "slow_disk");
        let stalled = kinds(|_, peer| {
            (peer.fsync_us, peer.lag_entries, peer.stall) =
                (Some(100_000), Some(1000), Some(Stall::default()));
        });
        assert_eq!(stalled, "stalled_disk! lag");
    }

    #[test]
    fn free_space_is_judged_by_the_size_of_the_disk() {
        for (free_mib, total_mib, expected) in [
            (63, 1000, "full_disk!"),
            (64, 1000, "full_disk"),
            (255, 1000, "full_disk"),
            (256, 1000, ""),
            (4999, 50_000, "full_disk"),
            (5000, 50_000, ""),
            (10_239, 1_000_000, "full_disk"),
            (10_240, 1_000_000, ""),
        ] {
            let found = kinds(|_, peer| {
                (peer.disk_free_bytes, peer.disk_total_bytes) = (Some(free_mib << 20), Some(total_mib << 20));
            });
            assert_eq!(found, expected, "{free_mib} of {total_mib} MiB");
        }
    }

    #[test]
    fn a_larger_quota_is_not_advised_for_a_full_disk() {
        for (free_mib, in_use_bytes, advises_quota) in [(20, 10, false), (20, 95, true), (900, 10, true)] {
            let mut report = Report::default();
            (report.database.in_use_bytes, report.database.quota_bytes) = (in_use_bytes, Some(100));
            report.members.push(Member { disk_free_bytes: Some(free_mib << 20), ..Member::default() });
            let raised = Alarm { member_id: "a1".to_owned(), alarm: "NOSPACE".to_owned() };
            assert_eq!(alarm(&report, &raised).text.contains("quota"), advises_quota);
        }
    }

    #[test]
    fn the_advice_for_nospace_has_both_steps_the_end_of_the_alarm_and_the_largest_prefix() {
        let mut report = Report::default();
        report.database.largest_prefix =
            Some(Row { name: "/events/".to_owned(), is_prefix: true, ..Row::default() });
        let raised = Alarm { member_id: "a1".to_owned(), alarm: "NOSPACE".to_owned() };
        let text = alarm(&report, &raised).text;
        let end = format!("clears by itself below {QUOTA_ROOM_PERCENT}%");
        for part in ["largest prefix is /events/", "and then run `kelson compact latest`", &end] {
            assert!(text.contains(part), "{text}");
        }
        report.hide_keys();
        assert!(!alarm(&report, &raised).text.contains("/events/"));
    }

    #[test]
    fn a_database_full_of_history_is_only_told_to_compact() {
        let mut report = Report::default();
        report.database.largest_prefix = Some(Row { name: "/innocent/".to_owned(), ..Row::default() });
        (report.database.in_use_bytes, report.database.quota_bytes) = (100, Some(100));
        report.alarms.push(Alarm { member_id: "a1".to_owned(), alarm: "NOSPACE".to_owned() });
        for (live_bytes, is_history) in [(5, true), (95, false)] {
            report.database.live_bytes = Some(live_bytes);
            let problems = find(&report, true);
            assert_eq!(problems.len(), 2);
            for Problem { text, .. } in problems {
                assert_eq!(text.contains("History takes 95 B"), is_history, "{text}");
                assert_eq!(
                    text.contains("/innocent/") || text.contains("Delete the keys"),
                    !is_history,
                    "{text}"
                );
            }
        }
    }

    #[test]
    fn a_database_at_its_quota_is_a_fault_unless_its_history_is_in_the_reserve() {
        for (is_kubernetes, compacts, live_bytes, expected) in [
            (false, true, 5, "quota!"),
            (true, false, 90, "quota!"),
            (true, true, 5, "quota"),
            (true, true, 90, "quota"),
            (true, true, 100, "quota!"),
        ] {
            let found = kinds(|report, _| {
                (report.database.in_use_bytes, report.database.quota_bytes) = (105, Some(100));
                report.database.live_bytes = Some(live_bytes);
                report.quotas.is_used_by_kubernetes = is_kubernetes;
                report.quotas.compacts_near_quota = compacts;
            });
            assert_eq!(found, expected, "{is_kubernetes} {compacts} {live_bytes}");
        }
    }

    #[test]
    fn a_certificate_is_a_warning_for_28_days_and_then_critical() {
        const DAYS_28_MS: u64 = 28 * 86_400_000;
        for (expiry_ms, expected) in [
            (1000 + DAYS_28_MS, ""),
            (999 + DAYS_28_MS, "certificate"),
            (1000, "certificate"),
            (999, "certificate!"),
        ] {
            assert_eq!(kinds(|_, peer| peer.certificate_expiry_ms = Some(expiry_ms)), expected);
            let own = Certificate { expiry_ms, ..Certificate::default() };
            assert_eq!(kinds(|report, _| report.certificates.push(own)), expected);
        }
    }

    #[test]
    fn a_prefix_is_a_warning_from_80_percent_and_critical_once_it_refuses() {
        for (bytes, is_full, expected) in
            [(79, false, ""), (80, false, "prefix_quota"), (60, true, "prefix_quota!")]
        {
            let prefixes = vec![PrefixQuota { bytes, is_full, limit_bytes: 100, ..PrefixQuota::default() }];
            assert_eq!(kinds(|report, _| report.quotas = Quotas { prefixes, ..Quotas::default() }), expected);
        }
    }

    #[test]
    fn a_compaction_near_the_quota_is_a_warning_for_an_hour() {
        for (age, expected) in [(3599, "compaction_near_quota"), (3600, "")] {
            let quotas = Quotas { compaction_age_seconds: Some(age), ..Quotas::default() };
            assert_eq!(kinds(|report, _| report.quotas = quotas), expected);
        }
    }

    #[test]
    fn lost_and_delayed_entries_are_problems() {
        assert_eq!(kinds(|_, peer| peer.cannot_send_entries = true), "cannot_send_entries!");
        assert_eq!(kinds(|_, peer| peer.narrow_links.push("a1".to_owned())), "narrow_link");
        assert_eq!(kinds(|_, peer| peer.cannot_forward_to.push("a1".to_owned())), "cannot_forward!");
    }

    #[test]
    fn a_member_that_dials_in_is_not_called_unreachable() {
        let with_link_to = |to: &str| {
            kinds(|report, peer| {
                peer.is_connected = false;
                let (from_id, to_id) = (peer.id.clone(), to.to_owned());
                report.one_way_links.push(Link { from_id, to_id });
            })
        };
        assert_eq!(with_link_to("a1"), "one_way_link");
        assert_eq!(with_link_to("c3"), "unreachable one_way_link");
    }
}
