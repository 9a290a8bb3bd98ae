// The page's state: polls the report, handles the login, and keeps the selected prefix in the URL's fragment.

import { chart } from "./chart.js";
import { update } from "./dom.js";
import { clock } from "./format.js";
import * as views from "./views.js";

/** The member takes a sample this often. */
const POLL_MS = 2000;
/** Longer than the member's own timeout for a login without a quorum, so that its error is shown. */
const TIMEOUT_MS = 10_000;
/** The token's name in session storage, which belongs to one tab and origin, and is never sent by itself. */
const TOKEN = "kelson-token";
const SECTIONS = [
  "identity", "health", "tiles", "members", "elections", "crumbs", "keys", "writes", "clients", "watchers", "slow",
  "footer",
];
const CHARTS = { rate: views.RATE_CHART, latency: views.LATENCY_CHART };

const byId = (id) => document.getElementById(id);

let report = null;
let pointer = null;
let isPaused = false;
let timer = 0;
/** Counts refreshes, so that a response that was overtaken is ignored. */
let generation = 0;

/** Returns the status and the JSON of a response; status 0 if there is none. */
async function call(path, options) {
  try {
    const response = await fetch(path, { ...options, signal: AbortSignal.timeout(TIMEOUT_MS) });
    return { status: response.status, body: await response.json() };
  } catch {
    return { status: 0, body: { error: "The member does not respond" } };
  }
}

async function refresh() {
  clearTimeout(timer);
  const own = ++generation;
  const token = sessionStorage.getItem(TOKEN);
  const prefix = new URLSearchParams(location.hash.slice(1)).get("prefix") ?? "";
  const headers = token ? { authorization: `Bearer ${token}` } : {};
  const { status, body } = await call(`status/json?${new URLSearchParams({ prefix })}`, { headers });
  if (own !== generation) return;
  if (status === 401 || status === 403) {
    const expired = token ? "The session has ended. Log in again." : "";
    showLogin(status === 403 ? "This user does not have the root role." : expired);
    return;
  }
  if (status === 200) report = body;
  showReport(status === 200 ? null : body.error);
  if (!isPaused && !document.hidden) timer = setTimeout(refresh, POLL_MS);
}

function showReport(error) {
  byId("login").hidden = true;
  byId("notice").hidden = error === null;
  byId("notice").textContent = error && `${error}.${report ? ` The data below is from ${clock(report.time_ms)}.` : ""}`;
  byId("report").hidden = byId("pause").hidden = report === null;
  byId("report").classList.toggle("stale", error !== null);
  byId("logout").hidden = sessionStorage.getItem(TOKEN) === null;
  if (report === null) return;
  const problems = report.problems.length > 0 ? `(${report.problems.length}) ` : "";
  document.title = `${error === null ? problems : "(stale) "}${report.name} · Kelson status`;
  for (const id of SECTIONS) update(byId(id), views[id](report));
  drawCharts();
}

function drawCharts() {
  if (report === null) return;
  for (const [id, settings] of Object.entries(CHARTS)) {
    const width = byId(id).firstElementChild?.clientWidth;
    update(byId(id), chart(settings, report.requests, width ?? 0, pointer));
    // The width is that of the heading, which the first call has only just added.
    if (width === undefined) drawCharts();
  }
}

/** Discards the token and all data, and stops polling until the next login. */
function showLogin(message) {
  clearTimeout(timer);
  generation++;
  report = null;
  sessionStorage.removeItem(TOKEN);
  for (const id of [...SECTIONS, ...Object.keys(CHARTS)]) update(byId(id));
  update(byId("identity"), views.identity(null));
  for (const id of ["report", "notice", "pause", "logout"]) byId(id).hidden = true;
  document.title = "Kelson status";
  byId("login-error").textContent = message;
  byId("login").hidden = false;
  byId("login").elements.user.focus();
}

byId("login").addEventListener("submit", async (event) => {
  event.preventDefault();
  const { user, password } = event.target.elements;
  const login = JSON.stringify({ name: user.value, password: password.value });
  password.value = "";
  byId("login-error").textContent = "";
  const headers = { "content-type": "application/json" };
  const { status, body } = await call("status/login", { method: "POST", headers, body: login });
  if (status !== 200) {
    byId("login-error").textContent = status === 401 ? "Wrong user or password." : body.error;
    return;
  }
  if (body.token !== null) sessionStorage.setItem(TOKEN, body.token);
  refresh();
});

byId("logout").addEventListener("click", () => showLogin(""));

byId("pause").addEventListener("click", (event) => {
  isPaused = !isPaused;
  event.target.textContent = isPaused ? "Resume" : "Pause";
  event.target.classList.toggle("primary", isPaused);
  refresh();
});

byId("jump").addEventListener("submit", (event) => {
  event.preventDefault();
  location.hash = views.fragmentOf(event.target.elements.prefix.value);
  event.target.reset();
});

for (const id of Object.keys(CHARTS)) {
  byId(id).addEventListener("pointermove", (event) => {
    pointer = event.clientX - byId(id).firstElementChild.getBoundingClientRect().left;
    drawCharts();
  });
  byId(id).addEventListener("pointerleave", () => {
    pointer = null;
    drawCharts();
  });
}

window.addEventListener("hashchange", refresh);
window.addEventListener("resize", drawCharts);
document.addEventListener("visibilitychange", () => {
  if (!document.hidden && !isPaused && byId("login").hidden) refresh();
});
refresh();
