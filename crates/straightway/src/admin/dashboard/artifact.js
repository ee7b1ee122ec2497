// The page of one name: its versions, and for one of them the command to pull it, its facts and its files.
import { showHistory, showHistoryError, showHolds, showPulls } from "./activity.js";
import { link } from "./address.js";
import { ask, dataHost, isReader, missingFrom, tokenHint, withQuery } from "./api.js";
import { copy, copyable } from "./connect.js";
import { forgetDescription, loadDescription } from "./description.js";
import { $, badge, breakable, button, element, meter, row, say, toned, update } from "./dom.js";
import { ago, bytes, count, date, duration, number, percent, sentence, shortened } from "./format.js";
import { nameOf, partsOf, title, withoutVersion } from "./names.js";
import { loginCommand, pullCommand } from "./pull.js";
import { share } from "./results.js";
import { actions } from "./warm.js";

const FIRST_VERSIONS = 8;
// One version may be at several mirrors, and have several tags.
const MOST_ALIKE = 20;
const FIRST_FILES = 40;
const MOST_CHANGES = 10;
const MISSING = { never_fetched: ["never fetched"], evicted: ["evicted", "degraded"], lost: ["lost", "failing"], too_large: ["too large for the cache", "failing"] };

let shownVersions = FIRST_VERSIONS;
let shownFiles = FIRST_FILES;

// One request after the other, because the node makes only two lists at a time for all its clients.
async function load({ name, route }, signal) {
  const get = (path, params) => ask(withQuery(path, params), { signal });
  const withFiles = async (wanted, limit) => (await get("/api/artifacts", { name: wanted, files: true, limit })).artifacts;
  // The node puts the version first that a client gets.
  const list = await get("/api/catalogue/versions", { name });
  const versions = list.artifacts;
  const repository = withoutVersion(versions[0]?.name ?? name);
  const isGeneral = !partsOf(name).version && !name.includes("==");
  const wanted = isGeneral && versions.length ? { name: nameOf(versions[0]), route: versions[0].route } : { name, route };
  const alike = (await withFiles(wanted.name, MOST_ALIKE)).filter((artifact) => !wanted.route || artifact.route === wanted.route);
  const artifact = alike.find((other) => nameOf(other) === wanted.name) ?? alike[0];
  const history = isReader ? null : await get("/api/changes", { name: repository, exact: true, limit: MOST_CHANGES }).catch((error) => ({ error }));
  signal.throwIfAborted();

  const missing = missingFrom(list);
  const absence = versions.length ? "This version is not stored." : "Nothing of this is stored.";
  say($("artifact-said"), missing || (artifact ? "" : absence), missing ? "degraded" : undefined);
  $("artifact").dataset.shows = artifact ? "version" : "name";
  showVersions(list, artifact);
  if (history?.error) showHistoryError(sentence(history.error.message));
  else if (history) showHistory(history);
  if (!artifact) return;
  // Only the list of versions has the tags of a package.
  update($("artifact-h"), [title(artifact.name), versionOf(versions.find((other) => isSame(other, artifact)) ?? artifact)]);
  update($("artifact-facts"), terms(facts(artifact)));
  showFiles(artifact);
  if (!isReader) {
    update($("artifact-actions"), [actions(artifact)]);
    showPulls(artifact, history.shows_clients !== false);
  }
  showDetails(artifact, await get("/api/catalogue/version", { name: nameOf(artifact), route: artifact.route, host: await dataHost() }));
  await loadDescription(artifact, signal);
}

const isSame = (artifact, other) => nameOf(artifact) === nameOf(other) && artifact.route === other.route;

function versionOf({ revision, pointers }) {
  const tags = pointers.filter((pointer) => pointer !== revision).map((pointer) => element("code", "tag", pointer));
  return element("span", "tags", ...tags, element("code", "", shortened(revision ?? "layers only", "")));
}

function showVersions(list, chosen) {
  const { artifacts: versions, total } = list;
  const table = $("artifact-versions");
  const hasRoutes = versions.some(({ route }) => route !== versions[0].route);
  const isChosen = (artifact) => Boolean(chosen) && isSame(artifact, chosen);
  update(table.tBodies[0], versions.filter((artifact, at) => at < shownVersions || isChosen(artifact)).map((artifact) => {
    const name = artifact.revision ? link(versionOf(artifact), "artifacts", { name: nameOf(artifact), route: hasRoutes && artifact.route }) : versionOf(artifact);
    name.ariaCurrent = isChosen(artifact) ? "true" : null;
    return row(table, [
      [name, ...(hasRoutes ? [element("span", "note", ` at ${artifact.route}`)] : []), ...warningsOf(artifact)],
      completeness(artifact),
      artifact.kept ? keepOf(artifact) : "",
      size(artifact),
      artifact.last_pulled_ms ? ago(artifact.last_pulled_ms) : "",
    ]);
  }));
  $("artifact-versions-card").hidden = !versions.length;
  say($("artifact-versions-sum"), number(total));
  $("artifact-versions-more").hidden = versions.length <= shownVersions;
  $("artifact-versions-more").onclick = () => {
    shownVersions *= 5;
    showVersions(list, chosen);
  };
}

function showDetails(artifact, { holds, mirror, chart, card, card_needs_token: needsToken }) {
  showHolds(holds, artifact);
  const command = mirror && pullCommand({ ...artifact, chart }, mirror);
  const hint = (text) => element("p", "note", `This mirror needs a token${text}`);
  const login = !mirror?.login ? [] : command?.startsWith(mirror.login) ? [hint(" in TOKEN.")] : [hint(":"), ...copyable(loginCommand(chart, mirror), "login")];
  const line = command && element("code", "command", ...breakable(command));
  update($("artifact-pull"), command ? [element("div", "copyable", line, button("Copy", "", () => copy(line, command)), ...login)] : []);
  const stated = (value) => value ?? element("span", "note", "not in the stored files");
  const hidden = needsToken && !isReader && tokenHint("a token", "that may read this model");
  update($("artifact-card"), terms(card ? [["Licence", stated(card.license)], ["Task", stated(card.task)], ["Library", card.library]] : [["Licence and task", hidden]]));
}

function showFiles(artifact) {
  // Missing files come first, because a data set may have thousands of others. Files that were left out on purpose come last.
  const files = artifact.files.toSorted((file, other) => urgency(other) - urgency(file));
  const table = $("artifact-files");
  const nameFor = ({ name, path }) => {
    const text = element("span", "", ...breakable(shortened(name)));
    return isReader ? text : link(text, "explain", { url: path });
  };
  update(table.tBodies[0], files.slice(0, shownFiles).map((file) => row(table, [
    [nameFor(file), element("code", "digest", file.digest ?? "")],
    stateOf(file),
    file.bytes === null ? "–" : bytes(file.bytes),
    file.missing ? "" : file.checked_ms ? ago(file.checked_ms) : element("span", "note", "not yet"),
  ])));
  say($("artifact-files-sum"), files.length ? number(files.length) : "none are known");
  $("artifact-more").hidden = files.length <= shownFiles;
  $("artifact-more").onclick = () => {
    shownFiles *= 5;
    showFiles(artifact);
  };
}

function facts(artifact) {
  return [
    ["Size", `${size(artifact)} in ${count(artifact.files.length - (artifact.omitted_files ?? 0), "file")}`],
    ["Stored", completeness(artifact)],
    ["Withdrawn", artifact.withdrawn && "its service no longer lists it"],
    ["Denied", artifact.denied],
    ["Eviction", artifact.kept ? keepOf(artifact) : "not kept"],
    ["Missing replicas", artifact.shortage && (artifact.shortage.lacks_room ? "the voters have no room for more" : "a voter is away or is still copying")],
    ["Arrived", artifact.arrived_ms && date(artifact.arrived_ms)],
    ["Platforms", artifact.platforms.join(", ")],
    ["Full name", element("code", "whole", artifact.versioned_name)],
  ];
}

const warningsOf = ({ withdrawn, denied }) => [...(withdrawn ? [" ", badge("withdrawn", "degraded")] : []), ...(denied ? [" ", badge("denied", "failing")] : [])];

const terms = (pairs) => pairs.filter(([, value]) => value).map(([term, value]) => element("div", "", element("dt", "", term), element("dd", "", value)));

const size = (artifact) => (artifact.lost && artifact.bytes ? `${bytes(artifact.stored_bytes)} of ${bytes(artifact.bytes)}` : bytes(artifact.bytes ?? artifact.stored_bytes));

const isPartlyKept = (artifact) => artifact.kept_files > 0 && artifact.kept_files < artifact.total_files;

// Without its list of files, the size of the whole is unknown.
function completeness(artifact) {
  const { complete, bytes: whole, stored_bytes: stored } = artifact;
  if (artifact.fault) return badge("not served", "failing");
  if (artifact.lost) return badge(`${artifact.lost_files ? count(artifact.lost_files, "file") : "list"} lost`, "failing");
  const part = complete ? 100 : whole === null ? null : share(stored, whole);
  const text = complete ? "complete" : part === null || part === 100 ? "incomplete" : percent(part);
  const omitted = artifact.omitted_files ? [element("span", "note", ` (${count(artifact.omitted_files, "file")} left out)`)] : [];
  return element("span", "filled", toned(complete || isPartlyKept(artifact) ? "ok" : "degraded", meter(part ?? 0)), text, ...omitted);
}

const keptFor = ({ kept_until_ms: until }) => (until === null ? "kept forever" : `kept for ${duration(Math.max(0, until - Date.now()))}`);

function keepOf(artifact) {
  const part = isPartlyKept(artifact) ? [element("span", "note", ` ${number(artifact.kept_files)} of ${count(artifact.total_files, "file")}`)] : [];
  const short = artifact.shortage ? [" ", badge(`${artifact.shortage.replicas} of ${artifact.shortage.wanted} replicas`, "degraded")] : [];
  return element("span", "", badge(keptFor(artifact), artifact.lost ? "degraded" : "ok"), ...part, ...short);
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
    shownVersions = FIRST_VERSIONS;
    shownFiles = FIRST_FILES;
    document.title = `${partsOf(name).repository} · Straightway`;
    $("artifact").dataset.shows = "nothing";
    update($("artifact-h"), [title(name)]);
    for (const part of ["pull", "card", "holds"]) update($(`artifact-${part}`), []);
    forgetDescription();
    say($("artifact-said"), "Looking for its files…");
  },
  load,
};
