// The selected prefix, which the URL's fragment holds, and the field in which to type one.

import { byId, html, update } from "./dom.js";
import { sentence } from "./format.js";

/** The statuses with which the member, or a proxy in front of it, refuses a prefix. */
const REFUSALS = [400, 414, 431];

const field = byId("jump").elements.prefix;

/** While the fragment's prefix is refused: the `error`, and the `fallback` prefix that is shown instead. */
let refusal = null;

/** Returns the fragment that selects `prefix`. */
export const fragmentOf = (prefix) => `#${new URLSearchParams({ prefix })}`;

/** Returns the prefix to request. */
export const selected = () => refusal?.fallback ?? new URLSearchParams(location.hash.slice(1)).get("prefix") ?? "";

/** Selects `fallback` if `response` refuses the fragment's prefix, so that the updates go on. Returns whether it did. */
export function fallBack(response, fallback) {
  if (refusal !== null || selected() === "" || !REFUSALS.includes(response.status)) return false;
  refusal = { error: response.body.error, fallback };
  return true;
}

/** Shows beside the field why the prefix is refused. An accepted prefix moves from the field to the breadcrumbs. */
export function render() {
  field.ariaInvalid = String(refusal !== null);
  if (refusal === null) {
    if (field.value === selected()) field.value = "";
    update(byId("prefix-error"));
    return;
  }
  const back = html("a", { href: fragmentOf(refusal.fallback) }, "Go back");
  update(byId("prefix-error"), sentence(refusal.error), " ", back);
}

/** Shows the top of each list, where the largest rows of a newly opened prefix are. */
export function scrollToTop() {
  for (const list of document.querySelectorAll(".prefixes .scroll")) list.scrollTop = 0;
  byId("crumbs").scrollIntoView({ block: "nearest" });
}

/** Calls `listener` whenever the user selects a prefix. */
export function onSelect(listener) {
  window.addEventListener("hashchange", () => {
    refusal = null;
    listener();
  });
}

byId("jump").addEventListener("submit", (event) => {
  event.preventDefault();
  location.hash = fragmentOf(field.value);
});
