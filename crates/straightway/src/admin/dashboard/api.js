// Requests to the admin listener, with the token if there is one.
import { $, say } from "./dom.js";

export const token = () => sessionStorage.getItem("token") ?? "";

// A path with a query. Empty values are left out, and a list repeats its name.
export function withQuery(path, params) {
  const pairs = Object.entries(params).flatMap(([name, values]) => [values].flat().map((value) => [name, value]));
  const query = pairs.filter(([, value]) => value).map(([name, value]) => `${name}=${encodeURIComponent(value)}`);
  return query.length ? `${path}?${query.join("&")}` : path;
}

// Returns the answer's JSON, or throws an error whose message is for the user.
export async function ask(path, { method = "GET", body, signal } = {}) {
  const shown = token();
  const headers = { "Content-Type": "application/json", ...(shown && { Authorization: `Bearer ${shown}` }) };
  // Relative to the page, which may be below a prefix of a proxy.
  const answer = await fetch(`.${path}`, { method, headers, body: body && JSON.stringify(body), signal }).catch(() => null);
  const json = await answer?.json().catch(() => null);
  if (answer?.ok && json) return json;
  if (answer?.status === 401 && shown === token()) {
    askForToken(shown ? "The node does not accept this token." : "This node needs a token for hot URLs, live requests, events and changes.");
  }
  const message = json?.detail ?? (answer && !answer.ok ? `the node answers ${answer.status}` : "the node does not answer");
  throw Object.assign(new Error(message), { status: answer?.status });
}

// Why the node refuses a WebSocket, which it explains only to a request without an upgrade. If nothing else is wrong, that request
// gets 426.
export async function refusal(path) {
  const error = await ask(path).then(() => null, (thrown) => thrown);
  return error?.status === 426 ? null : error;
}

// Names the members of a cluster whose responses are missing from an answer.
export function missingFrom({ missing_members: missing = [] }) {
  return missing.length ? `Responses on ${missing.map(({ name }) => name).join(", ")} are left out, for lack of an answer.` : "";
}

// Whether the node asks no origin, by its statistics.
export function isOffline({ routes }) {
  const all = Object.values(routes.by_route);
  return all.length > 0 && all.every(({ offline }) => offline);
}

// The URL of the data listener. If the node listens on all addresses, the one of this page is one of them.
export function dataUrl({ info }) {
  const url = new URL(info.url);
  if (["0.0.0.0", "[::]"].includes(url.hostname)) url.hostname = location.hostname;
  return url;
}

// The keys, or their beginnings, that a typed path or URL stands for behind routes. `scope` is "key" or "prefix".
export async function resolve(scope, typed) {
  const { host } = dataUrl(await ask("/api/stats"));
  return (await ask(withQuery("/api/resolve", { host, [scope]: typed }))).keys;
}

function askForToken(why) {
  say($("access-why"), why);
  $("access").hidden = false;
}

export function onToken(changed) {
  $("token-kept").hidden = !token();
  $("token-change").onclick = () => {
    askForToken("The token is kept until this tab is closed. Use an empty one to forget it.");
    $("token").focus();
  };
  $("access").onsubmit = (event) => {
    event.preventDefault();
    sessionStorage.setItem("token", $("token").value.trim());
    $("token").value = "";
    $("access").hidden = true;
    $("token-kept").hidden = !token();
    changed();
  };
}
