// The view of models, images and packages: a list to search, filter and sort, and the files of one version.
import { aim, go, here, link } from "./address.js";
import { ask, missingFrom, withQuery } from "./api.js";
import { $, badge, breakable, button, choose, element, meter, row, say, toned, update } from "./dom.js";
import { ago, bytes, count, duration, number, percent, sentence, shortened } from "./format.js";
import { share } from "./results.js";
import { actions, nameOf, onChange, watchJobs } from "./warm.js";

const FIRST_ROWS = 25;
// More rows would make each refresh slow.
const MOST_ROWS = 2000;
// The largest `limit` of the API.
const MOST_SORTED = 100_000;
// A name without a version selects all versions, each with its files.
const MOST_VERSIONS = 20;
const FIRST_FILES = 200;
const TYPING_MS = 250;
// The node reads all names for a list. The pause after it grows with the time that it took.
const LEAST_PAUSE_MS = 3000;
const PAUSE_PER_MS = 20;
const MISSING = { never_fetched: ["never fetched"], evicted: ["evicted", "degraded"], lost: ["lost", "failing"], too_large: ["too large for the cache", "failing"] };
// By the parameter `sort`. The lowest rank comes first, and equal ranks stay in the order of their names.
const RANKS = new Map([
  ["size", (one) => -(one.bytes ?? one.stored_bytes)],
  ["recent", (one) => -(one.last_pulled_ms ?? 0)],
  ["unused", (one) => one.last_pulled_ms ?? 0],
  ["state", (one) => (one.lost ? -1 : Number(one.complete))],
]);

let loading = null;
let timer = null;
let typing = null;
let shownRows = FIRST_ROWS;
let shownFiles = FIRST_FILES;

async function load() {
  stop();
  const { signal } = (loading = new AbortController());
  const { name, ...wanted } = here().params;
  const began = performance.now();
  try {
    if (name) showOne(await ask(withQuery("/api/artifacts", { name, files: true, limit: MOST_VERSIONS }), { signal }), name);
    else showList(await listKinds(wanted, signal), wanted);
  } catch (error) {
    if (signal.aborted) return;
    say($(name ? "artifact-said" : "artifacts-said"), sentence(error.message), "failing");
  }
  timer = setTimeout(() => document.hidden || load(), Math.max(LEAST_PAUSE_MS, PAUSE_PER_MS * (performance.now() - began)));
}

function stop() {
  clearTimeout(timer);
  loading?.abort();
  loading = null;
}

// A list for each kind. The node lists by name, so any other order needs all rows. Kinds that are not shown are only counted.
async function listKinds({ kind: chosen, search, sort }, signal) {
  const { mirrors } = await ask("/api/mirrors", { signal });
  const rows = RANKS.has(sort) ? MOST_SORTED : shownRows;
  const lists = [];
  // One after the other, because the node makes only two lists at a time for all its clients.
  for (const kind of new Set(mirrors.map((mirror) => mirror.kind).sort())) {
    const limit = String(!chosen || kind === chosen ? rows : 0);
    lists.push({ kind, ...(await ask(withQuery("/api/artifacts", { name: `${kind}:`, search, limit }), { signal })) });
  }
  return lists;
}

const totalOf = (lists) => lists.reduce((sum, { total }) => sum + total, 0);

function showKinds(lists, chosen) {
  const totals = new Map([["", totalOf(lists)], ...lists.filter(({ total }) => total).map(({ kind, total }) => [kind, total])]);
  if (!totals.has(chosen)) totals.set(chosen, 0);
  const group = $("artifacts-kinds");
  const focused = group.querySelector(":focus")?.value;
  const buttons = [...totals].map(([kind, total]) => Object.assign(button(`${kind || "All"} (${number(total)})`, "", () => refine({ kind })), { value: kind }));
  choose({ children: buttons }, chosen);
  update(group, buttons);
  [...group.children].find(({ value }) => value === focused)?.focus({ preventScroll: true });
  $("artifacts-choices").hidden = totals.size === 1;
}

function showList(lists, { kind = "", search, sort }) {
  showKinds(lists, kind);
  const chosen = lists.filter((list) => !kind || list.kind === kind);
  const [all, total, rank] = [chosen.flatMap((list) => list.artifacts), totalOf(chosen), RANKS.get(sort)];
  if (rank) all.sort((one, other) => rank(one) - rank(other));
  const artifacts = all.slice(0, shownRows);
  const table = $("artifacts");
  update(table.tBodies[0], artifacts.map((one) => row(table, [
    title(one, (name) => link(name, "artifacts", { name: nameOf(one) })),
    size(one),
    completeness(one),
    one.kept ? keepOf(one) : "",
    one.last_pulled_ms ? ago(one.last_pulled_ms) : "–",
    actions(one),
  ])));
  say($("artifacts-sum"), total ? count(total, "version") : "");
  $("artifacts-more").hidden = artifacts.length >= Math.min(total, MOST_ROWS);
  const ofKind = kind && " of this kind";
  const empty = search ? `No stored name${ofKind} contains this.` : `Nothing${ofKind} is stored yet.`;
  const rest = total > artifacts.length ? `These are the first ${number(artifacts.length)} of ${number(total)}.` : "";
  const unsorted = rank && total > all.length && `Only the first ${number(MOST_SORTED)} versions of each kind are sorted. Search to narrow the list.`;
  const warning = lists.map(missingFrom).find(Boolean) || unsorted;
  say($("artifacts-said"), warning || (total ? rest : empty), warning ? "degraded" : undefined);
}

// The kind, the name as `wrap` makes it, and the version and its branches unless the name has them.
function title({ name, revision, pointers }, wrap) {
  const [, kind, rest] = name.match(/^([^:]*:)(.*)$/s);
  const branches = pointers.filter((pointer) => !rest.endsWith(`:${pointer}`)).join(", ");
  const isNamed = !revision || rest.endsWith(`@${revision}`);
  const version = isNamed ? [] : [" ", element("code", "note", shortened(revision, ""))];
  const shown = wrap(element("b", "", ...breakable(shortened(rest, ""))));
  return [element("span", "kind", kind), shown, ...version, ...(branches ? [element("span", "note", ` (${branches})`)] : [])];
}

const size = (one) => (one.lost && one.bytes ? `${bytes(one.stored_bytes)} of ${bytes(one.bytes)}` : bytes(one.bytes ?? one.stored_bytes));

const isPartlyKept = (one) => one.kept_files > 0 && one.kept_files < one.total_files;

// Without its list of files, the size of the whole is unknown.
function completeness(one) {
  const { complete, bytes: whole, stored_bytes: stored } = one;
  if (one.lost) return badge(`${one.lost_files ? count(one.lost_files, "file") : "list"} lost`, "failing");
  const part = complete ? 100 : whole === null ? null : share(stored, whole);
  const text = complete ? "complete" : part === null || part === 100 ? "incomplete" : percent(part);
  const omitted = one.omitted_files ? [element("span", "note", ` (${count(one.omitted_files, "file")} left out)`)] : [];
  return element("span", "filled", toned(complete || isPartlyKept(one) ? "ok" : "degraded", meter(part ?? 0)), text, ...omitted);
}

const keptFor = ({ kept_until_ms: until }) => (until === null ? "kept forever" : `kept for ${duration(Math.max(0, until - Date.now()))}`);

function keepOf(one) {
  const part = isPartlyKept(one) ? [element("span", "note", ` ${number(one.kept_files)} of ${count(one.total_files, "file")}`)] : [];
  const short = one.shortage ? [" ", badge(`${one.shortage.replicas} of ${one.shortage.wanted} replicas`, "degraded")] : [];
  return element("span", "", badge(keptFor(one), one.lost ? "degraded" : "ok"), ...part, ...short);
}

function showOne(list, name) {
  const one = list.artifacts.find((own) => nameOf(own) === name) ?? list.artifacts[0];
  const missing = missingFrom(list);
  update($("artifact-h"), [element("span", "", ...(one ? title(one, (shown) => shown) : [name]))]);
  update($("artifact-actions"), one ? [actions(one)] : []);
  update($("artifact-facts"), one ? facts(one) : []);
  say($("artifact-said"), missing || (one ? "" : "Nothing of this is stored."), missing ? "degraded" : undefined);
  // Missing files come first, because a data set may have thousands of others. Files that were left out on purpose come last.
  const files = (one?.files ?? []).toSorted((file, other) => urgency(other) - urgency(file));
  const table = $("artifact-files");
  update(table.tBodies[0], files.slice(0, shownFiles).map((file) => row(table, [
    link(element("span", "", ...breakable(file.name)), "explain", { url: file.path }),
    file.bytes === null ? "–" : bytes(file.bytes),
    stateOf(file),
  ])));
  $("artifact-more").hidden = files.length <= shownFiles;
  say($("artifact-more"), `Show more of the ${number(files.length)} files`);
}

const urgency = ({ missing }) => ({ lost: 2, not_chosen: -1 })[missing] ?? Number(Boolean(missing));

function stateOf({ missing, bytes: whole, stored_bytes: stored }) {
  if (!missing) return element("span", "note", "stored");
  if (missing === "not_chosen") return element("span", "note", "left out");
  const part = stored > 0 && whole ? [element("span", "note", ` ${percent(share(stored, whole))} stored`)] : [];
  return [badge(...(MISSING[missing] ?? [missing])), ...part];
}

function facts(one) {
  const client = [one.last_client, one.last_token && `(${one.last_token})`].filter(Boolean).join(" ");
  const all = [
    ["Size", `${size(one)} in ${count(one.files.length - (one.omitted_files ?? 0), "file")}`],
    ["Stored", completeness(one)],
    ["Eviction", one.kept ? keepOf(one) : "not kept"],
    ...(one.shortage ? [["Missing replicas", one.shortage.lacks_room ? "the voters have no room for more" : "a voter is away or is still copying"]] : []),
    ["Pulls", number(one.pulls)],
    ["Last pull", one.last_pulled_ms && `${ago(one.last_pulled_ms)}${client && ` by ${client}`}`],
    ["Platforms", one.platforms.join(", ")],
    ["Full name", element("code", "whole", one.versioned_name)],
  ];
  return all.filter(([, value]) => value).map(([term, value]) => element("div", "", element("dt", "", term), element("dd", "", value)));
}

// Changes some parameters of the list, and applies the text that has been typed so far.
function refine(changes, options) {
  go("artifacts", { ...here().params, search: $("artifacts-text").value.trim(), ...changes }, {}, options);
}

const search = () => refine({}, { replaces: true });

$("artifacts-sort").onchange = () => refine({ sort: $("artifacts-sort").value });
$("artifacts-more").onclick = () => {
  shownRows = Math.min(shownRows * 5, MOST_ROWS);
  load();
};
$("artifacts-text").oninput = () => {
  clearTimeout(typing);
  typing = setTimeout(search, TYPING_MS);
};
$("artifacts-search").onsubmit = (event) => {
  event.preventDefault();
  search();
};
$("artifact-more").onclick = () => {
  shownFiles *= 5;
  load();
};
onChange(() => loading && load());
document.addEventListener("visibilitychange", () => loading && !document.hidden && load());

export const artifacts = {
  enter({ params: { name, sort, search: typed = "" } }) {
    clearTimeout(typing);
    [$("artifacts-card").hidden, $("artifact").hidden, $("warm").hidden] = [Boolean(name), !name, Boolean(name)];
    if ($("artifacts-text").value.trim() !== typed) $("artifacts-text").value = typed;
    $("artifacts-sort").value = RANKS.has(sort) ? sort : "";
    if (!name) aim($("artifact-back"), "artifacts", here().params);
    [shownRows, shownFiles] = [FIRST_ROWS, FIRST_FILES];
    showOne({ artifacts: [] }, name ?? "");
    say($("artifact-said"), "Looking for its files…");
    say($("artifacts-said"), "Reading the names…");
    load();
    watchJobs.start();
  },
  leave() {
    clearTimeout(typing);
    stop();
    watchJobs.stop();
  },
};
