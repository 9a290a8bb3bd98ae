//! Formats a report for a terminal.

use std::cmp::Reverse;

use kelson_shared::base::key_text::printable;
use kelson_shared::base::manual::advice_lines;
use kelson_shared::status::report::{Breakdown, Member, Point, Report, Row};
use kelson_shared::status::units::{bytes, micros, percent, seconds, share};

use super::load::Load;

/// Number of the newest points whose mean rate and highest latency are shown: 1 minute.
const POINTS_SHOWN: usize = 30;

/// Number of clients, and of prefixes that are read, that are shown for all members together.
const HEAVIEST_SHOWN: usize = 10;

/// Returns the report and the `loads` of all members as sections of aligned columns.
pub(super) fn render(report: &Report, loads: &[Load]) -> String {
    let mut sections = vec![summary(report), members(report), elections(report), requests(&report.requests)];
    if report.keys_hidden {
        let note = "Key names are hidden, because this URL serves no keys.";
        sections.push(vec![vec![note.to_owned()]]);
    } else {
        sections.extend([
            breakdown(&report.keys, "KEYS"),
            breakdown(&report.writes, &format!("WRITES IN {} s", report.writes_seconds)),
            reads(report, loads),
        ]);
    }
    sections.extend([clients(report, loads), watchers(report), slow_requests(report)]);
    sections.iter().map(table).collect::<Vec<_>>().join("\n")
}

type Rows = Vec<Vec<String>>;

macro_rules! row {
    ($($cell:expr),* $(,)?) => { vec![$($cell.to_string()),*] };
}

fn summary(report: &Report) -> Rows {
    let database = &report.database;
    let mut rows = Rows::new();
    for problem in &report.problems {
        rows.push(row![problem.severity.label(), problem.parts.symptom]);
        let advice = advice_lines(problem.remedy(), problem.link.as_deref());
        rows.extend(advice.into_iter().map(|line| row!["", line]));
    }
    if rows.is_empty() {
        rows.push(row!["Health", "no problems, no alarms"]);
    }
    let Report { name, member_id, cluster_id, version, .. } = report;
    let uptime = seconds(report.uptime_seconds);
    rows.push(row![
        "Member",
        format!("{name} ({member_id}) of cluster {cluster_id}, Kelson {version}, up {uptime}")
    ]);
    rows.push(row!["Binary", &report.build]);
    let Report { revision, compact_revision, term, .. } = report;
    rows.push(row!["Revision", format!("{revision}, compacted at {compact_revision}, term {term}")]);
    rows.push(row!["Database", database_sizes(report)]);
    if database.encryption_key.is_some() || database.is_converting {
        let key = database
            .encryption_key
            .as_ref()
            .map_or("not encrypted".to_owned(), |key| format!("encryption key {key}"));
        let conversion = if database.is_converting { ", converting" } else { "" };
        rows.push(row!["Storage", format!("{key}{conversion}")]);
    }
    rows.extend(backup_rows(report));
    if let Some(first) = report.certificates.first() {
        let when = match first.expiry_ms.checked_sub(report.time_ms) {
            Some(left) => format!("expires in {}", seconds(left / 1000)),
            None => format!("expired {}", ago(report, first.expiry_ms)),
        };
        rows.push(row!["TLS", format!("the first certificate {when} (--{})", first.flag)]);
    }
    rows
}

/// Describes the bytes in use, their share of the quota, and the size of the file.
fn database_sizes(report: &Report) -> String {
    let database = &report.database;
    let quota = database.quota_bytes.map_or("no quota".to_owned(), |quota| {
        format!("{} of the quota of {}", percent(database.in_use_bytes, quota), bytes(quota))
    });
    // The ratio of bytes in use to bytes on disk, rounded to the nearest tenth.
    let disk = database.disk_bytes;
    let tenths = (database.in_use_bytes.saturating_mul(10).saturating_add(disk / 2)) / disk.max(1);
    let file = format!("{} on disk, ratio {}.{}", bytes(disk), tenths / 10, tenths % 10);
    format!("{} in use, {quota}, {file}", bytes(database.in_use_bytes))
}

/// Returns the rows on scheduled backups, the archive, and the last snapshot that was sent to a client.
fn backup_rows(report: &Report) -> Rows {
    let backup = &report.backup;
    let schedule_text = backup.interval_seconds.map_or("not scheduled".to_owned(), |interval| {
        let last = backup.scheduled_time_ms.map_or("none yet".to_owned(), |time| ago(report, time));
        format!("{last}, every {}, {} failed", seconds(interval), backup.scheduled_failures)
    });
    let mut rows = vec![row!["Backup", schedule_text]];
    if let Some(archive) = &report.archive {
        let newest = archive.newest_time_ms.map_or("nothing restorable yet".to_owned(), |time| {
            format!("restorable until {}, {}", kelson_archive::time::format(time), ago(report, time))
        });
        let timeline = archive.timeline.as_deref().unwrap_or("none");
        rows.push(row!["Archive", format!("{newest}, timeline {timeline}")]);
    }
    if let Some(sent) = &backup.snapshot {
        let when = ago(report, sent.time_ms);
        let size = bytes(sent.bytes);
        rows.push(row!["Snapshot", format!("sent to a client {when}, revision {}, {size}", sent.revision)]);
    }
    rows
}

fn members(report: &Report) -> Rows {
    let mut rows =
        vec![row!["MEMBER", "ID", "ROLE", "VERSION", "LAG", "FSYNC", "DISK FREE", "RTT", "CLIENT URLS"]];
    rows.extend(report.members.iter().map(|member| {
        row![
            member.name,
            member.id,
            role(member),
            or_dash(member.version.clone()),
            or_dash(member.lag_entries.map(|lag| lag.to_string())),
            fsync(member),
            or_dash(member.disk_free_bytes.map(bytes)),
            or_dash(member.round_trip_us.map(micros)),
            member.client_urls.join(","),
        ]
    }));
    rows
}

fn role(member: &Member) -> String {
    match member.preference() {
        _ if !member.is_connected => "unreachable".to_owned(),
        Some(preference) => format!("{}, {preference}", member.role),
        None => member.role.clone(),
    }
}

fn fsync(member: &Member) -> String {
    match member.stall {
        Some(_) => "stalled".to_owned(),
        None => or_dash(member.fsync_us.map(micros)),
    }
}

fn elections(report: &Report) -> Rows {
    let elections = &report.elections;
    if elections.is_empty() {
        return vec![row!["No election since this member started"]];
    }
    let mut rows = vec![row!["ELECTED", "TERM", "NEW LEADER", "FORMER LEADER", "REASON"]];
    rows.extend(elections.iter().map(|election| {
        row![
            ago(report, election.time_ms),
            election.term,
            report.name_of(&election.leader_id),
            election.former_leader_id.as_ref().map_or("-", |id| report.name_of(id)),
            election.text,
        ]
    }));
    rows
}

fn requests(points: &[Point]) -> Rows {
    let points = &points[points.len().saturating_sub(POINTS_SHOWN)..];
    let rate = |of: fn(&Point) -> f64| {
        let sum = points.iter().map(of).fold(0.0, |sum, rate| sum + rate);
        format!("{:.1}", sum / points.len().max(1) as f64)
    };
    let worst = |of: fn(&Point) -> Option<u64>| or_dash(points.iter().filter_map(of).max().map(micros));
    vec![
        row!["LAST MINUTE", "PER SECOND", "HIGHEST P50", "HIGHEST P99"],
        row!["reads", rate(|at| at.reads), worst(|at| at.read_p50_us), worst(|at| at.read_p99_us)],
        row!["writes", rate(|at| at.writes), worst(|at| at.write_p50_us), worst(|at| at.write_p99_us)],
        row!["other", rate(|at| at.others)],
        row!["failed", rate(|at| at.failures)],
    ]
}

fn breakdown(breakdown: &Breakdown, title: &str) -> Rows {
    let mut rows = vec![row![title, "SIZE", "PREFIX OR KEY"]];
    rows.extend(breakdown.rows.iter().map(|row| row![row.count, bytes(row.bytes), row.name]));
    if breakdown.other_count > 0 {
        rows.push(row![breakdown.other_count, bytes(breakdown.other_bytes), "(other)"]);
    }
    rows.push(row![breakdown.count, bytes(breakdown.bytes), format!("(total) {}", breakdown.prefix)]);
    rows
}

/// Returns the prefixes that send the most bytes, with a row for each member that serves them.
fn reads(report: &Report, loads: &[Load]) -> Rows {
    let mut all: Vec<_> = (loads.iter())
        .flat_map(|load| load.reads.rows.iter().map(move |row| (load, load.reads_seconds.max(1), row)))
        .collect();
    // As on the page, a row ranks by its share of the calls or of the bytes, whichever is larger.
    let total = |of: fn(&Breakdown) -> u64| -> f64 {
        loads.iter().map(|load| share(of(&load.reads), load.reads_seconds)).sum::<f64>().max(f64::EPSILON)
    };
    let [all_calls, all_bytes] = [total(|reads| reads.count), total(|reads| reads.bytes)];
    let weight = |&(_, seconds, row): &(&Load, u64, &Row)| {
        f64::max(share(row.count, seconds) / all_calls, share(row.bytes, seconds) / all_bytes)
    };
    all.sort_by(|one, other| weight(other).total_cmp(&weight(one)));
    let mut rows = vec![row!["READS/S", "BYTES/S", "MEMBER", "PREFIX OR KEY"]];
    rows.extend(all.into_iter().take(HEAVIEST_SHOWN).map(|(load, seconds, row)| {
        row![
            format!("{:.1}", row.count as f64 / seconds as f64),
            bytes(row.bytes / seconds),
            report.name_of(&load.member_id),
            if row.name.is_empty() { "(all keys)" } else { &row.name },
        ]
    }));
    rows
}

/// Returns the heaviest clients of all members, and names the members whose clients are unknown.
fn clients(report: &Report, loads: &[Load]) -> Rows {
    let known =
        || loads.iter().filter_map(|load| Some((report.name_of(&load.member_id), load.clients.as_ref()?)));
    let mut rows = vec![row![format!(
        "Heaviest clients: {} waits, {} refusals",
        known().map(|(_, clients)| clients.waits).fold(0, u64::saturating_add),
        known().map(|(_, clients)| clients.refusals).fold(0, u64::saturating_add)
    )]];
    let mut heaviest: Vec<_> = known()
        .flat_map(|(member, clients)| clients.heaviest.iter().map(move |heavy| (member, heavy)))
        .collect();
    heaviest.sort_by_key(|(_, heavy)| Reverse(heavy.load_bytes_per_second));
    if !heaviest.is_empty() {
        rows.push(row!["NUMBER", "LOAD/S", "WAITS", "MEAN WAIT", "REFUSALS", "CLOSED", "MEMBER", "CLIENT"]);
    }
    rows.extend(heaviest.into_iter().take(HEAVIEST_SHOWN).map(|(member, heavy)| {
        row![
            heavy.number,
            bytes(heavy.load_bytes_per_second),
            heavy.waits,
            or_dash(heavy.waited_us.checked_div(heavy.waits).map(micros)),
            heavy.refusals,
            heavy.closed_connections,
            member,
            client(&heavy.user, &heavy.remote)
        ]
    }));
    rows.extend(loads.iter().filter(|load| load.clients.is_none()).map(|load| {
        let cause = load.error.as_deref().unwrap_or("it runs with --fairness=false");
        row![format!("The clients of {} are not shown: {cause}", report.name_of(&load.member_id))]
    }));
    rows
}

fn watchers(report: &Report) -> Rows {
    let watchers = &report.watchers;
    let mut rows = vec![row![format!("Slow watchers: {} of {}", watchers.slow, watchers.total)]];
    if !watchers.slowest.is_empty() {
        rows.push(row!["REVISIONS BEHIND", "STATE", "CLIENT", "RANGE"]);
    }
    rows.extend(watchers.slowest.iter().map(|watcher| {
        let state = if watcher.is_blocked { "client too slow" } else { "catching up" };
        row![watcher.revisions_behind, state, client(&watcher.user, &watcher.remote), watcher.range]
    }));
    rows
}

fn slow_requests(report: &Report) -> Rows {
    let slow = &report.slow_requests;
    let mut rows = vec![row![format!("Slow requests: {} above {}", slow.total, micros(slow.threshold_us))]];
    if !slow.recent.is_empty() {
        rows.push(row!["WHEN", "TOOK", "CLIENT", "IN", "OUT", "REQUEST"]);
    }
    rows.extend(slow.recent.iter().map(|request| {
        let method = request.rpc.rsplit('/').next().unwrap_or_default();
        let error = request.error.as_ref().map(|error| format!(" ({error})"));
        row![
            ago(report, request.time_ms),
            micros(request.took_us),
            client(&request.user.clone().or(request.common_name.clone()), &request.remote),
            or_dash(request.request_bytes.map(bytes)),
            or_dash(request.response_bytes.map(bytes)),
            format!("{method} {}{}", request.content, error.unwrap_or_default()),
        ]
    }));
    rows
}

/// Pads each cell to its column's width. The last cell of a row does not count, so a title or a key widens
/// nothing.
fn table(rows: &Rows) -> String {
    let rows: Rows = rows.iter().map(|row| row.iter().map(|cell| printable(cell)).collect()).collect();
    let width = |column: usize| {
        let padded_rows = rows.iter().filter(|row| column + 1 < row.len());
        padded_rows.map(|row| row[column].chars().count()).max().unwrap_or(0)
    };
    let mut text = String::new();
    for row in &rows {
        let pad = |(column, cell): (usize, &String)| {
            cell.clone() + &" ".repeat(width(column).saturating_sub(cell.chars().count()) + 2)
        };
        text += row.iter().enumerate().map(pad).collect::<String>().trim_end();
        text.push('\n');
    }
    text
}

fn client(name: &Option<String>, remote: &Option<String>) -> String {
    match (name, remote) {
        (Some(name), Some(remote)) => format!("{name}@{remote}"),
        _ => or_dash(name.clone().or(remote.clone())),
    }
}

fn or_dash(text: Option<String>) -> String {
    text.unwrap_or_else(|| "-".to_owned())
}

fn ago(report: &Report, time_ms: u64) -> String {
    format!("{} ago", seconds(report.time_ms.saturating_sub(time_ms) / 1000))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn columns_are_aligned_and_a_cell_cannot_control_the_terminal() {
        let rows = vec![row!["a long title"], row!["\x1b[2J\n", "x"], row![bytes(1536), micros(250)]];
        assert_eq!(table(&rows), "a long title\n\\u{1b}[2J\\n  x\n1.5 KiB      0.25 ms\n");
    }
}
