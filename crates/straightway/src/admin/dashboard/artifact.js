// The page of one name: its versions, and for one of them the command to pull it, its facts and its files.
import { showHistory, showHistoryError, showHolds, showPulls } from "./activity.js";
import { link } from "./address.js";
import { ask, dataUrl, missingFrom, tokenHint, withQuery } from "./api.js";
import { copy, copyable } from "./connect.js";
import { $, badge, breakable, button, element, meter, row, say, toned, update } from "./dom.js";
import { ago, bytes, count, date, duration, number, percent, sentence, shortened } from "./format.js";
import { nameOf, partsOf, title, withoutVersion } from "./names.js";
import { pullCommand } from "./pull.js";
import { share } from "./results.js";
import { actions } from "./warm.js";

const FIRST_VERSIONS = 8;
const MOST_VERSIONS = 5000;
// One version may be at several mirrors, and have several tags.
const MOST_ALIKE = 20;
const FIRST_FILES = 40;
const MOST_CHANGES = 10;
const MISSING = { never_fetched: ["never fetched"], evicted: ["evicted", "degraded"], lost: ["lost", "failing"], too_large: ["too large for the cache", "failing"] };

let repository = null; // as the node spells it
let shownVersions = FIRST_VERSIONS;
let shownFiles = FIRST_FILES;

// One request after the other, because the node makes only two lists at a time for all its clients.
async function load({ name, route }, signal) {
  const get = (path, params) => ask(withQuery(path, params), { signal });
  const withFiles = async (wanted, limit) => (await get("/api/artifacts", { name: wanted, files: true, limit })).artifacts;
  repository ??= withoutVersion((await withFiles(name, 1))[0]?.name ?? name);
  const list = await get("/api/artifacts", { name: repository, limit: MOST_VERSIONS });
  const versions = list.artifacts.filter((one) => isSameName(withoutVersion(one.name), repository)).sort(byRank);
  const isGeneral = isSameName(name, repository);
  const wanted = isGeneral && versions.length ? { name: nameOf(versions[0]), route: versions[0].route } : { name, route };
  const alike = (await withFiles(wanted.name, MOST_ALIKE)).filter((one) => !wanted.route || one.route === wanted.route);
  const one = alike.find((other) => nameOf(other) === wanted.name) ?? alike[0];
  const history = await get("/api/changes", { name: repository, exact: true, limit: MOST_CHANGES }).catch((error) => ({ error }));
  signal.throwIfAborted();

  const missing = missingFrom(list);
  const absence = versions.length ? "This version is not stored." : "Nothing of this is stored.";
  say($("artifact-said"), missing || (one ? "" : absence), missing ? "degraded" : undefined);
  $("artifact").dataset.shows = one ? "version" : "name";
  showVersions(versions, one);
  if (history.error) showHistoryError(sentence(history.error.message));
  else showHistory(history);
  if (!one) return;
  update($("artifact-h"), [title(one.name), versionOf(one)]);
  update($("artifact-actions"), [actions(one)]);
  update($("artifact-facts"), terms(facts(one)));
  showFiles(one);
  showPulls(one, history.shows_clients !== false);
  const { host } = dataUrl(await get("/api/stats", {}));
  showDetails(one, await get("/api/catalogue/version", { name: nameOf(one), route: one.route, host }));
}

// Only hubs ignore case.
const isSameName = (one, other) => one === other || (/^(huggingface|github):/.test(one) && one.toLowerCase() === other.toLowerCase());

// The default version, the other tags, and then the rest. Commits and digests go by their arrival, all others by their numbers.
function byRank(one, other) {
  const rank = ({ pointers, revision }) => (pointers.includes("main") || pointers.includes("latest") ? 3 : pointers.length ? 2 : Number(Boolean(revision)));
  const label = ({ pointers, revision }) => pointers[0] ?? (revision ?? "").replace(/^(\w+:)?[0-9a-f]{40,}$/, "");
  return rank(other) - rank(one) || label(other).localeCompare(label(one), "en", { numeric: true }) || (other.arrived_ms ?? 0) - (one.arrived_ms ?? 0);
}

function versionOf({ revision, pointers }) {
  const tags = pointers.filter((pointer) => pointer !== revision).map((pointer) => element("code", "tag", pointer));
  return element("span", "tags", ...tags, element("code", "", shortened(revision ?? "layers only", "")));
}

function showVersions(versions, chosen) {
  const table = $("artifact-versions");
  const hasRoutes = versions.some(({ route }) => route !== versions[0].route);
  const isChosen = (one) => Boolean(chosen) && nameOf(one) === nameOf(chosen) && one.route === chosen.route;
  update(table.tBodies[0], versions.filter((one, at) => at < shownVersions || isChosen(one)).map((one) => {
    const name = one.revision ? link(versionOf(one), "artifacts", { name: nameOf(one), route: hasRoutes && one.route }) : versionOf(one);
    name.ariaCurrent = isChosen(one) ? "true" : null;
    return row(table, [
      [name, ...(hasRoutes ? [element("span", "note", ` at ${one.route}`)] : [])],
      completeness(one),
      one.kept ? keepOf(one) : "",
      size(one),
      one.last_pulled_ms ? ago(one.last_pulled_ms) : "",
    ]);
  }));
  $("artifact-versions-card").hidden = !versions.length;
  say($("artifact-versions-sum"), `${number(versions.length)}${versions.length === MOST_VERSIONS ? " or more" : ""}`);
  $("artifact-versions-more").hidden = versions.length <= shownVersions;
  $("artifact-versions-more").onclick = () => {
    shownVersions *= 5;
    showVersions(versions, chosen);
  };
}

function showDetails(one, { holds, mirror, card, card_needs_token: needsToken }) {
  showHolds(holds);
  const command = mirror && pullCommand(one, mirror);
  const login = mirror?.login ? [element("p", "note", "This mirror needs a token:"), ...copyable(mirror.login, "login")] : [];
  const line = command && element("code", "command", ...breakable(command));
  update($("artifact-pull"), command ? [element("div", "copyable", line, button("Copy", "", () => copy(line, command)), ...login)] : []);
  const stated = (value) => value ?? element("span", "note", "not in the stored files");
  const hidden = needsToken && tokenHint("a token", "that may read this model");
  update($("artifact-card"), terms(card ? [["Licence", stated(card.license)], ["Task", stated(card.task)], ["Library", card.library]] : [["Licence and task", hidden]]));
}

function showFiles(one) {
  // Missing files come first, because a data set may have thousands of others. Files that were left out on purpose come last.
  const files = one.files.toSorted((file, other) => urgency(other) - urgency(file));
  const table = $("artifact-files");
  update(table.tBodies[0], files.slice(0, shownFiles).map((file) => row(table, [
    [link(element("span", "", ...breakable(shortened(file.name))), "explain", { url: file.path }), element("code", "digest", file.digest ?? "")],
    stateOf(file),
    file.bytes === null ? "–" : bytes(file.bytes),
    file.missing ? "" : file.checked_ms ? ago(file.checked_ms) : element("span", "note", "not yet"),
  ])));
  say($("artifact-files-sum"), files.length ? number(files.length) : "none are known");
  $("artifact-more").hidden = files.length <= shownFiles;
  $("artifact-more").onclick = () => {
    shownFiles *= 5;
    showFiles(one);
  };
}

function facts(one) {
  return [
    ["Size", `${size(one)} in ${count(one.files.length - (one.omitted_files ?? 0), "file")}`],
    ["Stored", completeness(one)],
    ["Eviction", one.kept ? keepOf(one) : "not kept"],
    ["Missing replicas", one.shortage && (one.shortage.lacks_room ? "the voters have no room for more" : "a voter is away or is still copying")],
    ["Arrived", one.arrived_ms && date(one.arrived_ms)],
    ["Platforms", one.platforms.join(", ")],
    ["Full name", element("code", "whole", one.versioned_name)],
  ];
}

const terms = (pairs) => pairs.filter(([, value]) => value).map(([term, value]) => element("div", "", element("dt", "", term), element("dd", "", value)));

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

const urgency = ({ missing }) => ({ lost: 2, not_chosen: -1 })[missing] ?? Number(Boolean(missing));

function stateOf({ missing, bytes: whole, stored_bytes: stored }) {
  if (!missing) return element("span", "note", "stored");
  if (missing === "not_chosen") return element("span", "note", "left out");
  const part = stored > 0 && whole ? [element("span", "note", ` ${percent(share(stored, whole))} stored`)] : [];
  return [badge(...(MISSING[missing] ?? [missing])), ...part];
}

export const artifact = {
  enter({ name }) {
    repository = null;
    shownVersions = FIRST_VERSIONS;
    shownFiles = FIRST_FILES;
    document.title = `${partsOf(name).repository} · Straightway`;
    $("artifact").dataset.shows = "nothing";
    update($("artifact-h"), [title(name)]);
    for (const part of ["pull", "card", "holds"]) update($(`artifact-${part}`), []);
    say($("artifact-said"), "Looking for its files…");
  },
  load,
};
