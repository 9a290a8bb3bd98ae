// Calls the member, and keeps the token of the login.

/** Longer than the member's own timeout for a login without a quorum, so that its error is shown. */
const TIMEOUT_MS = 10_000;
/** The token's name in session storage, which belongs to one tab and origin, and is never sent by itself. */
const TOKEN = "kelson-token";

/** Whether `kelson status --serve` has sent this page, and not a member. */
export const IS_RELAYED = document.querySelector("meta[name=server]").content === "command";

/** The failure of a request that got no response. `--serve` responds before the timeout even if no member does. */
export const NO_RESPONSE = {
  status: 0,
  body: { error: IS_RELAYED ? "`kelson status --serve` does not respond" : "the member does not respond" },
};
/** The failure of a request that is still waiting. */
export const OVERDUE = IS_RELAYED ? { body: { error: "no endpoint has responded yet" } } : NO_RESPONSE;

export const hasToken = () => sessionStorage.getItem(TOKEN) !== null;
export const forgetToken = () => sessionStorage.removeItem(TOKEN);

/**
 * Returns the status and the JSON of a response, or `NO_RESPONSE`. The body of a failure has an `error`. `isJson` is
 * false for a proxy's error page.
 */
async function call(path, options) {
  try {
    // fetch refuses a URL with a password, which the page's own can have for a proxy.
    const url = new URL(path, location.origin + location.pathname);
    const response = await fetch(url, { ...options, signal: AbortSignal.timeout(TIMEOUT_MS) });
    const { status, ok } = response;
    // A later `--serve` on the same port does not know this page's secret path.
    if (IS_RELAYED && status === 404) return NO_RESPONSE;
    const isJson = response.headers.get("content-type")?.startsWith("application/json");
    const error = status === 401 ? "a proxy in front of the member asks for a login" : `HTTP status ${status}`;
    return { status, isJson, body: ok || isJson ? await response.json() : { error } };
  } catch {
    return NO_RESPONSE;
  }
}

/** Requests the report, with the keys below `prefix`. */
export function fetchReport(prefix) {
  // The header Authorization is left to the browser, which may need it for a proxy. The member prefers `token`.
  const headers = hasToken() ? { token: sessionStorage.getItem(TOKEN) } : {};
  return call(`status/json?${new URLSearchParams({ prefix })}`, { headers });
}

/** Logs in, keeps the token, and returns the response. */
export async function logIn(name, password) {
  const headers = { "content-type": "application/json" };
  const response = await call("status/login", { method: "POST", headers, body: JSON.stringify({ name, password }) });
  if (response.status === 200 && response.body.token !== null) sessionStorage.setItem(TOKEN, response.body.token);
  return response;
}
