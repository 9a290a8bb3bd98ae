// The page's state: polls the report, tracks its age, and handles the login.

import * as api from "./api.js";
import { chart } from "./chart.js";
import { byId, keepingFocus, update } from "./dom.js";
import { sentence } from "./format.js";
import * as prefix from "./prefix.js";
import { notice, verdict } from "./verdict.js";
import * as views from "./views.js";

/** The member takes a sample this often. */
const POLL_MS = 2000;
/** Time after which the page says that the member does not respond, although it keeps waiting. */
const OVERDUE_MS = 3000;
/** The age is shown in whole seconds. */
const AGE_TICK_MS = 1000;
const SECTIONS = [
  "identity", "tiles", "members", "elections", "crumbs", "keys", "writes", "reads", "clients", "watchers", "slow",
  "footer",
];
const CHARTS = { rate: views.RATE_CHART, latency: views.LATENCY_CHART };

let report = null;
/** When `report` arrived, by the browser's clock, which can differ from the member's. */
let receivedMs = 0;
/** The response to the newest request, if that has failed or is overdue. */
let failure = null;
let pointer = null;
let isPaused = false;
let timer = 0;
/** Counts refreshes, so that a response that was overtaken is ignored. */
let generation = 0;

async function refresh() {
  clearTimeout(timer);
  const own = ++generation;
  timer = setTimeout(showOverdue, OVERDUE_MS);
  const response = await api.fetchReport(prefix.selected());
  if (own !== generation) return;
  clearTimeout(timer);
  if (response.isJson && response.status === 403) return showLogin("This user does not have the root role.");
  if (response.isJson && response.status === 401) {
    return showLogin(api.hasToken() ? "The session has ended. Log in again." : "");
  }
  if (prefix.fallBack(response, report?.keys.prefix ?? "")) return refresh();
  const shownPrefix = report?.keys.prefix;
  failure = response.status === 200 ? null : response;
  if (failure === null) [report, receivedMs] = [response.body, Date.now()];
  if (!isPaused && !document.hidden) timer = setTimeout(refresh, POLL_MS);
  keepingFocus(showReport);
  if (shownPrefix !== undefined && shownPrefix !== report.keys.prefix) prefix.scrollToTop();
}

function showOverdue() {
  failure ??= api.OVERDUE;
  showVerdict();
}

function showReport() {
  byId("login").hidden = true;
  byId("report").hidden = byId("pause").hidden = report === null;
  byId("logout").hidden = !api.hasToken();
  showVerdict();
  if (report === null) return;
  for (const id of SECTIONS) update(byId(id), views[id](report));
  prefix.render();
  drawCharts();
}

/** Shows the banners and the title. It also runs between responses, so that the age of the data advances. */
function showVerdict() {
  byId("notice").hidden = failure === null;
  update(byId("notice"), failure && notice(failure, report));
  if (report === null) return;
  const ageMs = Date.now() - receivedMs;
  // A hidden tab, or a computer that has slept, has old data without any failure.
  const isStale = failure !== null || (!isPaused && ageMs >= POLL_MS + OVERDUE_MS);
  const staleness = isPaused ? "Paused" : isStale ? "Not current" : null;
  byId("report").classList.toggle("stale", isStale);
  update(byId("health"), verdict(report, staleness, ageMs));
  const mark = staleness?.toLowerCase() ?? report.problems.length;
  document.title = `${mark ? `(${mark}) ` : ""}${report.name} · Kelson status`;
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
  report = failure = null;
  api.forgetToken();
  for (const id of ["health", "notice", "prefix-error", ...SECTIONS, ...Object.keys(CHARTS)]) update(byId(id));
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
  const pending = api.logIn(user.value, password.value);
  password.value = "";
  byId("login-error").textContent = "";
  const { status, isJson, body } = await pending;
  // If the member waits, the next report says why, and the form returns once the member serves.
  if (status === 200 || body.reason) refresh();
  else byId("login-error").textContent = isJson && status === 401 ? "Wrong user or password." : sentence(body.error);
});

byId("logout").addEventListener("click", () => showLogin(""));

byId("pause").addEventListener("click", (event) => {
  isPaused = !isPaused;
  event.target.textContent = isPaused ? "Resume" : "Pause";
  event.target.classList.toggle("primary", isPaused);
  refresh();
  showVerdict();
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

prefix.onSelect(refresh);
window.addEventListener("resize", drawCharts);
document.addEventListener("visibilitychange", () => {
  if (!document.hidden && !isPaused && byId("login").hidden) refresh();
  showVerdict();
});
setInterval(showVerdict, AGE_TICK_MS);
refresh();
