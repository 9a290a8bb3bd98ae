// The banners at the top of the page: the verdict on a report, and the notice about a request that has failed.

import { IS_RELAYED, NO_RESPONSE } from "./api.js";
import { html } from "./dom.js";
import { seconds, sentence } from "./format.js";

/** Splits a text so that every second part is a path of the manual. */
const MANUAL_PATH = /(docs\/[\w/-]+\.md(?:#[\w-]+)?)/;
const MEMBER_DOWN = "docs/recovery/member-down.md";

const banner = (tone, title, ...content) =>
  html("div", { class: `banner ${tone}` }, html("strong", {}, title), " ", content);

/** Returns a path of the manual, as a link if the build knows the manual's address. */
function manualPage(path) {
  const address = document.querySelector("meta[name=manual]").content;
  return address ? html("a", { href: address + path, target: "_blank" }, path) : html("code", {}, path);
}

/** Returns `text` with the parts in backticks as code. */
const withCode = (text) => text.split(/`([^`]+)`/).map((part, at) => (at % 2 ? html("code", {}, part) : part));

/** Returns a paragraph with a remedy and its link. The link is left out if the remedy has it. */
function advice(remedy, link) {
  const text = link && !remedy.includes(link) ? `${remedy} See ${link}` : remedy;
  const parts = text.split(MANUAL_PATH).map((part, at) => (at % 2 ? manualPage(part) : withCode(part)));
  return html("p", { class: "remedy" }, parts);
}

function problem({ severity, parts, link }) {
  const [tone, title] = severity === "fault" ? ["critical", "Fault"] : ["warning", "Advice"];
  return banner(tone, title, parts.symptom, parts.remedy && advice(parts.remedy, link));
}

/**
 * Returns the verdict on a report that is `ageMs` old. `staleness` names why the report is not current, or is null.
 * Only a current report is ever called healthy.
 */
export function verdict({ problems, members }, staleness, ageMs) {
  if (staleness !== null) {
    // A screen reader would otherwise announce every second.
    const age = html("span", { "aria-live": "off" }, `The data is ${seconds(ageMs / 1000)} old.`);
    const then = problems.length === 0 ? " It showed no problem then." : " It showed these problems then:";
    return [banner("neutral", staleness, age, then), problems.map(problem)];
  }
  if (problems.length > 0) return problems.map(problem);
  const connected = members.length === 1 ? "one member" : `all ${members.length} members connected`;
  return banner("good", "Healthy", `A leader, ${connected}, no alarms.`);
}

/** Returns links to the pages of the other members that `report` lists. */
function otherPages(report) {
  // A browser that needs `--serve` has no client certificate.
  const needsCertificate = (listener) => !listener.is_for_peers && listener.requires_certificate;
  if (IS_RELAYED && report?.listeners.some(needsCertificate)) return false;
  const link = ({ id, name, client_urls: urls, http_url: httpUrl }) => {
    const url = (httpUrl ? [httpUrl] : urls).find((url) => /^https?:\/\//.test(url));
    return url && id !== report.member_id ? [[" ", html("a", { href: `${url}/status` }, name || id)]] : [];
  };
  const links = report?.members.flatMap(link) ?? [];
  return links.length > 0 && html("p", { class: "others" }, "The pages of the other members:", links);
}

/** Returns the banner of a member that does not serve yet, from the body of its 503 response. */
function waiting({ reason, error, remedy, link, peers = [] }, others) {
  return banner(
    "critical",
    "Waiting",
    ["The member does not serve yet (", html("code", {}, reason), withCode(`): ${error}.`)],
    advice(remedy, link),
    peers.map(({ peer, state }) => html("p", { class: "muted" }, `Peer ${peer}: ${state}`)),
    others,
  );
}

/** Returns the remedy for a failed `response`, with the page of the manual if a member may be down. */
function failureAdvice(response) {
  if (response.status === 401) return advice("Reload this page, and log in to the proxy.");
  if (IS_RELAYED) {
    return response === NO_RESPONSE
      ? advice("Run that command again, and open the URL that it prints. The cluster may be healthy.")
      : advice("Run `kelson doctor`. If `--endpoints` lists all members, this page shows any that responds.", MEMBER_DOWN);
  }
  const remedy =
    response === NO_RESPONSE
      ? "Check that it runs, and read the end of its log. The cluster may still work: `kelson doctor` checks every member."
      : "Run `kelson doctor`, which checks every member.";
  return advice(remedy, MEMBER_DOWN);
}

/** Returns the notice about the failed `response`. `report` is the last one that has arrived, or null. */
export function notice(response, report) {
  const others = otherPages(report);
  if (response.body.reason) return waiting(response.body, others);
  return banner("critical", "No report", withCode(sentence(response.body.error)), failureAdvice(response), others);
}
