// The sections of the page. Each is a function from a report to elements.

import { html } from "./dom.js";
import { bytes, clock, count, micros, percent, plural, rate, seconds } from "./format.js";
import { fragmentOf } from "./prefix.js";

const code = (text) => html("code", {}, text);
const muted = (...text) => html("span", { class: "muted" }, text);
const note = (...text) => html("p", { class: "muted" }, text);
const empty = (text) => html("p", { class: "empty" }, text);
const badge = (tone, text) => html("span", { class: `badge ${tone}` }, text);
const bar = (tone, value, max) => html("progress", { class: tone, value, max: max || 1 });
const heading = (title, detail) => html("h2", {}, title, " ", html("small", {}, detail));
const ago = (report, time) => `${seconds((report.time_ms - time) / 1000)} ago`;

/** Returns a table. A column is `[title, style, cell, labeled]`; on a narrow screen, a labeled cell repeats its title. */
function table(style, rows, columns) {
  const cell = (row) => ([title, kind, content, labeled]) =>
    html("td", { class: kind, "data-label": labeled ? title : undefined }, content(row));
  return html(
    "table",
    { class: style },
    html("thead", {}, html("tr", {}, columns.map(([title, kind]) => html("th", { class: kind }, title)))),
    html("tbody", {}, rows.map((row) => html("tr", {}, columns.map(cell(row))))),
  );
}

function client({ user, common_name, remote }) {
  const name = user ?? common_name;
  return [name && [name, " "], remote ? (name ? muted(remote) : remote) : muted("local")];
}

export function identity(report) {
  if (report === null) return html("h1", {}, "Kelson");
  return [
    html("h1", {}, report.name || report.member_id),
    note(`Kelson ${report.version} · cluster ${report.cluster_id} · up ${seconds(report.uptime_seconds)}`),
  ];
}

const tile = (title, figure, ...rest) =>
  html("section", { class: "card" }, html("h2", {}, title), html("p", { class: "figure" }, figure), rest);

function databaseTile({ in_use_bytes: used, disk_bytes: disk, quota_bytes: quota, encryption_key: key, is_converting: isConverting }) {
  const tone = used >= 0.95 * quota ? "critical" : used >= 0.8 * quota ? "warning" : "accent";
  return tile(
    "Database in use",
    bytes(used),
    quota === null ? note("No quota") : [bar(tone, used, quota), note(`${percent(used, quota)} of ${bytes(quota)} quota`)],
    note(`${bytes(disk)} on disk, ratio ${(used / Math.max(disk, 1)).toFixed(1)}`),
    note(`${key === null ? "Not encrypted" : `Encryption key ${key}`}${isConverting ? ", converting" : ""}`),
  );
}

const utc = (time) => new Date(time).toISOString().replace(/\.\d+Z$/, "Z");

function backupTile(report) {
  const { interval_seconds: interval, scheduled_time_ms: scheduled, scheduled_failures: failures, snapshot } = report.backup;
  const { archive } = report;
  const newest = Math.max(scheduled ?? 0, snapshot?.time_ms ?? 0, archive?.newest_time_ms ?? 0);
  return tile(
    "Last backup",
    newest ? ago(report, newest) : "None seen",
    archive && note(archive.newest_time_ms ? `Archive restorable until ${utc(archive.newest_time_ms)}` : "Archive has nothing restorable yet"),
    (!archive || interval !== null) && note(interval === null ? "Not scheduled on this member" : `Scheduled every ${seconds(interval)}`),
    failures > 0 && html("p", { class: "bad" }, plural(failures, "failed attempt")),
    snapshot && note(`Sent to a client ${ago(report, snapshot.time_ms)}, ${bytes(snapshot.bytes)}`),
  );
}

export function tiles(report) {
  const last = report.requests.at(-1);
  return [
    databaseTile(report.database),
    tile(
      "Keys",
      count(report.key_count),
      note(`Revision ${count(report.revision)}`),
      note(report.compact_revision ? `Compacted at ${count(report.compact_revision)}` : "Never compacted"),
    ),
    tile(
      "Requests per second",
      rate(last && last.reads + last.writes + last.others),
      note(`Read p99 ${micros(last?.read_p99_us)}`),
      note(`Write p99 ${micros(last?.write_p99_us)}`),
    ),
    backupTile(report),
  ];
}

export function members(report) {
  const name = (member) => [
    html("b", {}, member.name || "not started"),
    member.id === report.member_id && muted(" (this member)"),
  ];
  const role = (member) => [
    member.is_connected ? badge(member.role === "leader" ? "accent" : "neutral", member.role) : badge("critical", "unreachable"),
    member.is_witness && [" ", badge("neutral", "witness")],
    member.leader_priority > 0 && [" ", badge("neutral", `priority ${member.leader_priority}`)],
    !member.is_connected && member.report_age_seconds !== null && muted(` for ${seconds(member.report_age_seconds)}`),
    report.alarms.filter((alarm) => alarm.member_id === member.id).map(({ alarm }) => [" ", badge("critical", alarm)]),
  ];
  const urls = (member) => (member.client_urls.length > 0 ? member.client_urls : member.peer_urls);
  // Highlights a value if the member has a problem of that kind.
  const judged = (member, kind, text) => {
    const problem = report.problems.find((problem) => problem.kind === kind && problem.member_id === member.id);
    return problem ? badge(problem.severity === "fault" ? "critical" : "warning", text) : text;
  };
  const fsync = (member) =>
    member.stall ? badge("critical", "stalled") : judged(member, "slow_disk", micros(member.fsync_us));
  return [
    heading("Members", `term ${report.term}; lag is in log entries, and the round trip is from this member`),
    table("records", report.members, [
      ["Name", "", name],
      ["Role", "short", role],
      ["Version", "short", (member) => member.version ?? "–", true],
      ["Applied", "number", (member) => count(member.applied_index), true],
      ["Lag", "number", (member) => count(member.lag_entries), true],
      ["Fsync", "number", fsync, true],
      ["Disk free", "number", (member) => judged(member, "full_disk", bytes(member.disk_free_bytes)), true],
      ["Round trip", "number", (member) => micros(member.round_trip_us), true],
      ["ID", "short", (member) => muted(code(member.id))],
      ["URLs", "", (member) => muted(code(urls(member).join(" ")))],
    ]),
  ];
}

export function elections(report) {
  const name = (id) => report.members.find((member) => member.id === id)?.name || id || "–";
  const rows = table("records", report.elections, [
    ["When", "short", ({ time_ms: time }) => html("span", { title: clock(time) }, ago(report, time))],
    ["Term", "number", (election) => count(election.term), true],
    ["New leader", "name", (election) => html("b", {}, name(election.leader_id)), true],
    ["Former leader", "name", (election) => name(election.former_leader_id), true],
    ["Reason", "reason", (election) => election.text],
  ]);
  return [
    heading("Elections", "the newest that this member has seen"),
    report.elections.length === 0 ? empty("None since this member started.") : html("div", { class: "scroll" }, rows),
  ];
}

export const RATE_CHART = {
  title: "Requests",
  unit: "per second on this member",
  format: rate,
  floor: 2,
  series: [
    { field: "reads", label: "Reads", style: "reads" },
    { field: "writes", label: "Writes", style: "writes" },
    { field: "others", label: "Other", style: "neutral" },
    { field: "failures", label: "Failed", style: "critical", isRare: true },
  ],
};

export const LATENCY_CHART = {
  title: "Latency",
  unit: "on this member",
  format: micros,
  floor: 1000,
  series: [
    { field: "read_p99_us", label: "Read p99", style: "reads" },
    { field: "read_p50_us", label: "p50", style: "reads dashed" },
    { field: "write_p99_us", label: "Write p99", style: "writes" },
    { field: "write_p50_us", label: "p50", style: "writes dashed" },
  ],
};

export function crumbs({ keys: { prefix } }) {
  const segments = prefix.match(/.[^/]*\/?/g) ?? [];
  const crumb = (text, depth) =>
    depth === segments.length ? text : html("a", { href: fragmentOf(segments.slice(0, depth).join("")) }, text);
  return [crumb("All keys", 0), segments.map((segment, at) => [muted("›"), crumb(code(segment), at + 1)])];
}

/** Returns a table by prefix, with a bar for each row's largest share of one of `fields`. */
function breakdown(data, fields, tone, columns) {
  const other = { count: data.other_count, bytes: data.other_bytes };
  const name = (row) => {
    if (row === other) return muted("All others");
    const text = row.name === "" ? "All keys" : code(row.name.slice(data.prefix.length) || row.name);
    return row.is_prefix && row.name !== data.prefix ? html("a", { href: fragmentOf(row.name) }, text) : text;
  };
  const share = (row) => Math.max(...fields.map((field) => row[field] / (data[field] || 1)));
  const label = (row) => [name(row), bar(row === other ? "neutral" : tone, share(row), 1)];
  const rows = share(other) > 0 ? [...data.rows, other] : data.rows;
  return html("div", { class: "scroll" }, table("", rows, [["Prefix or key", "wide", label], ...columns]));
}

const HIDDEN = "Key names are hidden, because this URL serves no keys.";

export function keys({ keys: data, keys_hidden: isHidden }) {
  if (isHidden) return [heading("Size by prefix", "not shown"), empty(HIDDEN)];
  return [
    heading("Size by prefix", `${plural(data.count, "key")}, ${bytes(data.bytes)} without history`),
    data.count === 0
      ? empty("No keys here.")
      : breakdown(data, ["bytes"], "good", [
          ["Keys", "number", (row) => count(row.count)],
          ["Size", "number", (row) => bytes(row.bytes)],
        ]),
  ];
}

/** Returns the columns of a table by prefix whose sample covers `span` seconds. */
const rateColumns = (title, span) => [
  [title, "number", (row) => rate(row.count / span)],
  ["Bytes/s", "number", (row) => bytes(Math.round(row.bytes / span))],
];

export function writes({ writes: data, writes_seconds: span, keys_hidden: isHidden }) {
  if (isHidden) return [heading("Written most", "not shown"), empty(HIDDEN)];
  return [
    heading("Written most", `whole cluster, sampled over ${seconds(span)}`),
    data.count === 0
      ? empty("No writes here in that time.")
      : breakdown(data, ["count"], "writes", rateColumns("Writes/s", span)),
  ];
}

export function reads({ reads: data, writes_seconds: span, keys_hidden: isHidden }) {
  if (isHidden) return [heading("Read most", "not shown"), empty(HIDDEN)];
  return [
    heading("Read most", `this member, sampled over ${seconds(span)}`),
    data.rows.length === 0
      ? empty("No reads here in that time.")
      : breakdown(data, ["bytes", "count"], "reads", rateColumns("Reads/s", span)),
  ];
}

export function clients({ clients: data }) {
  if (!data) return [heading("Heaviest clients", "not shown"), empty("This member runs with --fairness=false.")];
  return [
    heading("Heaviest clients", `of this member, with ${plural(data.waits, "wait")} and ${plural(data.refusals, "refusal")} since it started`),
    data.heaviest.length === 0
      ? empty("No client has called this member.")
      : table("records", data.heaviest, [
          ["Client", "client", (row) => [muted(`#${row.number} `), client(row)].flat()],
          ["Load", "number", (row) => `${bytes(row.load_bytes_per_second)}/s`, true],
          ["Waits", "number", (row) => count(row.waits), true],
          ["Mean wait", "number", (row) => micros(row.waits === 0 ? null : Math.round(row.waited_us / row.waits)), true],
          ["Refusals", "number", (row) => count(row.refusals), true],
          ["Closed connections", "number", (row) => count(row.closed_connections), true],
        ]),
  ];
}

export function watchers({ watchers: { total, slow, slowest } }) {
  const state = (watcher) => (watcher.is_blocked ? badge("warning", "client too slow") : badge("neutral", "catching up"));
  return [
    heading("Slow watchers", `${count(slow)} of ${count(total)} on this member`),
    slowest.length === 0
      ? empty("No watcher is behind.")
      : table("records", slowest, [
          ["State", "short", state],
          ["Revisions behind", "number", (watcher) => count(watcher.revisions_behind), true],
          ["Client", "client", client],
          ["Range", "wide", (watcher) => code(watcher.range)],
        ]),
  ];
}

export function slow(report) {
  const { threshold_us: threshold, total, recent } = report.slow_requests;
  const request = ({ rpc, content, error }) => [
    html("b", {}, rpc.split("/").at(-1)),
    " ",
    code(content),
    error && html("p", { class: "bad" }, error),
  ];
  const rows = table("records", recent, [
    ["When", "short", (call) => html("span", { title: clock(call.time_ms) }, ago(report, call.time_ms))],
    ["Took", "number", (call) => html("b", {}, micros(call.took_us))],
    ["Client", "client", client],
    ["Request", "wide", request],
    ["In", "number", (call) => bytes(call.request_bytes), true],
    ["Out", "number", (call) => bytes(call.response_bytes), true],
  ]);
  return [
    heading("Slow requests", `${count(total)} above ${micros(threshold)} since this member started`),
    recent.length === 0 ? empty("No request has been slow.") : html("div", { class: "scroll" }, rows),
  ];
}

export function footer(report) {
  const [first] = report.certificates;
  return [
    `As of ${clock(report.time_ms)} · etcd API ${report.etcd_version} · auth ${report.auth_enabled ? "enabled" : "disabled"}`,
    first && ` · certificates valid until ${new Date(first.expiry_ms).toISOString().slice(0, 10)}`,
  ];
}
