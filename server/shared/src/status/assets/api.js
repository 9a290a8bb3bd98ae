// Calls the member, and keeps the token of the login.

/** Longer than the member's own timeout for a login without a quorum, so that its error is shown. */
const TIMEOUT_MS = 10_000;
/** The token's name in session storage, which belongs to one tab and origin, and is never sent by itself. */
const TOKEN = "kelson-token";

export const NO_RESPONSE = { status: 0, body: { error: "the member does not respond" } };

export const hasToken = () => sessionStorage.getItem(TOKEN) !== null;
export const forgetToken = () => sessionStorage.removeItem(TOKEN);

/** Returns the status and the JSON of a response, or `NO_RESPONSE`. The body of a failure has an `error`. */
async function call(path, options) {
  try {
    const response = await fetch(path, { ...options, signal: AbortSignal.timeout(TIMEOUT_MS) });
    // A proxy's error page is not JSON.
    const isJson = response.headers.get("content-type")?.startsWith("application/json");
    const body = response.ok || isJson ? await response.json() : { error: `HTTP status ${response.status}` };
    return { status: response.status, body };
  } catch {
    return NO_RESPONSE;
  }
}

/** Requests the report, with the keys below `prefix`. */
export function fetchReport(prefix) {
  const headers = hasToken() ? { authorization: `Bearer ${sessionStorage.getItem(TOKEN)}` } : {};
  return call(`status/json?${new URLSearchParams({ prefix })}`, { headers });
}

/** Logs in, keeps the token, and returns the response. */
export async function logIn(name, password) {
  const headers = { "content-type": "application/json" };
  const response = await call("status/login", { method: "POST", headers, body: JSON.stringify({ name, password }) });
  if (response.status === 200 && response.body.token !== null) sessionStorage.setItem(TOKEN, response.body.token);
  return response;
}
