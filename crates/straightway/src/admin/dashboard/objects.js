// The browser of objects: a search, the folders below a prefix, and its objects page by page.
import { go, here, link } from "./address.js";
import { ask, missingFrom, resolve, withQuery } from "./api.js";
import { $, badge, button, row, say } from "./dom.js";
import { below, forgetFolders, loadFolders, placeOf, setOff, showCrumbs } from "./folders.js";
import { NEVER_MS, ago, bytes, duration, sentence, shortened, withoutValues } from "./format.js";
import { confirmPurge } from "./purge.js";

const PAGE = 50;
// The node ends a page early if its prefix is rare. One page of the view takes at most this number of requests.
const MOST_REQUESTS = 20;

let loading = null;

async function loadPage(prefix, first, signal) {
  const table = $("list");
  table.tBodies[0].replaceChildren();
  $("pages").replaceChildren();
  say($("list-said"), "Looking for objects…");
  const found = [];
  let [cursor, missing] = [first, ""];
  try {
    for (let asked = 0; cursor !== null && found.length < PAGE && asked < MOST_REQUESTS; asked += 1) {
      const page = await ask(withQuery("/api/objects", { prefix, cursor, limit: PAGE - found.length }), { signal });
      found.push(...page.objects);
      missing ||= missingFrom(page);
      cursor = page.cursor === null ? null : String(page.cursor);
    }
  } catch (error) {
    if (!signal.aborted) say($("list-said"), sentence(error.message), "failing");
    return;
  }
  found.sort((object, other) => object.key.localeCompare(other.key, "en", { numeric: true }));
  table.tBodies[0].replaceChildren(...found.map((object) => row(table, cells(prefix, object))));
  if (missing) say($("list-said"), missing, "degraded");
  else say($("list-said"), found.length ? "" : whyEmpty(prefix, first, cursor));
  if (first) $("pages").append(link("First page", "objects", ...placeOf(prefix)));
  if (cursor !== null) $("pages").append(link("Next page", "objects", ...placeOf(prefix, cursor)));
}

function whyEmpty(prefix, first, next) {
  if (prefix.startsWith("/")) return "";
  if (next !== null) return "None so far. The search goes on with the next page.";
  if (first) return "There are no more objects.";
  return prefix ? "No key begins with this." : "The cache is empty.";
}

function cells(prefix, { key, len, stored_bytes: storedBytes = len, content_type: type, stored_ms: stored, expires_ms: expires, tags }) {
  const [shown, ...marks] = described(below(prefix, key));
  if (storedBytes < len) marks.push(badge(storedBytes ? "partly stored" : "not stored", "degraded"));
  const name = link(setOff(shortened(shown)), "explain", { url: withoutValues(key) }, { url: key });
  name.title = "Explain";
  const purge = button("Purge…", "risky", () => confirmPurge("key", [key]));
  purge.setAttribute("aria-label", `Purge ${name.textContent}`);
  const left = expires - Date.now();
  const ends = expires === null || left > NEVER_MS ? "never" : left > 0 ? `in ${duration(left)}` : "stale";
  return [[name, ...marks, ...tags.map((tag) => badge(tag))], type ?? "", bytes(len), ago(stored), ends, purge];
}

// A key without the ending that a mirror gives it, and a badge for that ending.
function described(key) {
  const [, start, ending] = key.match(/^((?:\w+:\/\/)?[^#]*)#(name|body-|sha256:|[0-9a-f]{24}$)/s) ?? [];
  if (!ending) return [key];
  if (ending === "name") return [start];
  return [ending === "sha256:" ? key : start, badge(["body-", "sha256:"].includes(ending) ? "content" : "variant")];
}

// A path or a URL stands for the keys of its route. A short one may stand for those of several routes.
async function search(typed) {
  const prefixes = typed ? await resolve("prefix", typed) : [];
  if (prefixes.length) show(prefixes);
  else if (await isInNames(typed)) go("artifacts", { search: typed });
  else show([ownKey(typed)]);
}

function show(prefixes, how = {}) {
  if (prefixes.length === 1) go("objects", ...placeOf(prefixes[0]), how);
  if (prefixes.length <= 1) return;
  const links = prefixes.map((prefix) => link(withoutValues(prefix), "objects", ...placeOf(prefix)));
  $("search-said").replaceChildren("Several routes have such paths:", ...links);
}

// Whether the text is part of the name of a model or an image, and no key begins with it.
async function isInNames(typed) {
  if (!typed || !document.body.classList.contains("mirroring")) return false;
  const { objects: found } = await ask(withQuery("/api/objects", { prefix: typed, limit: 1 }));
  return !found.length && (await ask(withQuery("/api/artifacts", { search: typed, limit: 1 }))).total > 0;
}

// A link may have a path in place of a key.
async function followPath(path, signal) {
  const prefixes = await resolve("prefix", path).catch(() => []);
  if (!signal.aborted) show(prefixes, { replaces: true });
}

// The node's own objects have their decoded paths as keys.
function ownKey(typed) {
  if (!typed.startsWith("/")) return typed;
  try {
    return decodeURIComponent(typed.slice(1));
  } catch {
    return typed.slice(1);
  }
}

$("search").onsubmit = (event) => {
  event.preventDefault();
  search($("search-text").value).catch((error) => say($("search-said"), sentence(error.message)));
};

$("objects-refresh").onclick = () => {
  forgetFolders();
  objects.enter(here());
};

export const objects = {
  enter({ params, secrets }) {
    const { prefix = "", cursor = "" } = { ...params, ...secrets };
    this.leave();
    loading = new AbortController();
    $("search-text").value = "";
    say($("search-said"), "");
    say($("purge-prefix"), prefix ? "Purge these…" : "Purge all…");
    $("purge-prefix").onclick = () => (prefix ? confirmPurge("prefix", [prefix]) : confirmPurge("all"));
    // The sizes of a path are those of its route, but a purge would take it for the start of keys.
    $("purge-prefix").hidden = prefix.startsWith("/");
    showCrumbs(prefix);
    loadFolders(prefix, loading.signal);
    loadPage(prefix, cursor, loading.signal);
    if (prefix.startsWith("/")) followPath(prefix, loading.signal);
  },
  leave() {
    loading?.abort();
  },
};
