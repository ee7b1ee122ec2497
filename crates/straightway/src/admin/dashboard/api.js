// Requests to the admin listener, with the token if there is one.
import { $, button, element, say } from "./dom.js";

const WHERE = "Paste the content of a token file. It is kept until this tab is closed.";

export const token = () => sessionStorage.getItem("token") ?? "";

// The node marks the page of a token that may only read the catalogue.
export const isReader = document.body.classList.contains("reader");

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
  if (answer?.status === 401) {
    if (shown === token()) showRefusal(path, method);
    // The node's own words are for the author of a script.
    throw Object.assign(new Error(`this needs ${shown ? "another" : "a"} token; enter it at the top of the page`), { status: 401 });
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

// The host by which clients reach the node. A reader gets no statistics, so the node adds the port.
export const dataHost = async () => (isReader ? location.hostname : dataUrl(await ask("/api/stats")).host);

// The keys, or their beginnings, that a typed path or URL stands for behind routes. `scope` is "key" or "prefix".
export async function resolve(scope, typed) {
  return (await ask(withQuery("/api/resolve", { host: await dataHost(), [scope]: typed }))).keys;
}

// The catalogue can be read without a token, so it shows the field only once that is wanted.
function showRefusal(path, method) {
  if (method !== "GET") return askForToken(token() ? "The node does not accept this token." : `Changes need a token. ${WHERE}`);
  if (/^\/(events|api\/top)/.test(path)) document.body.classList.add("locked");
  if ($("access").classList.contains("wanted")) return;
  say($("access-why"), token() ? "The node does not accept this token." : "This node needs a token for hot URLs, live requests, events and changes. Paste the content of a token file.");
  $("access").classList.toggle("wanted", Boolean(token()));
  $("access").hidden = false;
}

function askForToken(why) {
  say($("access-why"), why);
  $("access").classList.add("wanted");
  $("access").hidden = false;
  $("token").focus();
}

// A sentence that leads to the field for the token.
export const tokenHint = (which, purpose) => element("span", "", button(`Enter ${which}`, "as-link", () => askForToken(WHERE)), ` ${purpose}.`);

export function onToken(changed) {
  $("token-kept").hidden = !token();
  $("token-change").onclick = () => askForToken("The token is kept until this tab is closed. Use an empty one to forget it.");
  $("token-enter").onclick = () => askForToken(WHERE);
  $("access").onsubmit = (event) => {
    event.preventDefault();
    sessionStorage.setItem("token", $("token").value.trim());
    $("token").value = "";
    $("access").hidden = true;
    $("access").classList.remove("wanted");
    document.body.classList.remove("locked");
    $("token-kept").hidden = !token();
    changed();
  };
}
