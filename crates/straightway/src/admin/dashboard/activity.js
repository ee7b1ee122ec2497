// Who holds a version, who has pulled it, and what has been done to its name.
import { tokenHint } from "./api.js";
import { $, element, say, update } from "./dom.js";
import { ago, count, date, duration, number, shortened } from "./format.js";
import { partsOf } from "./names.js";

const MOST_NAMED = 3;
const MOST_CLIENTS = 10;
const OWNERS = { exact: "For this exact version", name: "For", lock: "For a lock file", bundle: "For an import", unknown: "Set by an earlier release" };

const code = (text) => element("code", "", shortened(text, ""));
const item = (content, note) => element("li", "", element("p", "", ...content), element("p", "note", note));
const plain = (...content) => element("li", "note", ...content);
const who = (token, address) => (token && address ? `${token} at ${address}` : token ?? address);

// The ledger knows a lock file or a bundle only by its digest, which the tooltip has.
function hold({ kind, owner, versions, until_ms: until }, isOwn) {
  const name = kind === "name" ? [" ", code(owner)] : [];
  const reason = isOwn && kind === "bundle" ? "For its publisher" : OWNERS[kind] ?? kind;
  const made = item([reason, ...name, versions > 1 ? `, with ${count(versions - 1, "other version")}` : ""], until === null ? "forever" : `until ${date(until)}`);
  return Object.assign(made, { title: owner ?? "" });
}

export function showHolds(holds, { own }) {
  const items = holds.map((summary) => hold(summary, own));
  update($("artifact-holds"), items.length ? items : [plain("None. It may be evicted when the cache needs room.")]);
}

export function showPulls({ pulls, last_pulled_ms: last, recent_clients: clients = [] }, showsClients) {
  say($("artifact-pulls-sum"), pulls ? `${number(pulls)} in all` : "");
  const items = clients.slice(0, MOST_CLIENTS).map(({ token, address, last_ms: time }) => item([who(token, address) ?? "An unknown client"], ago(time)));
  if (clients.length > items.length) items.push(plain(code("straightway stat"), ` names ${number(clients.length)} clients.`));
  if (!items.length) items.push(plain(last ? `The last one was ${ago(last)}.` : "No client has pulled this version."));
  if (last && !showsClients) items.push(plain(tokenHint("an admin token", "to see who pulled it")));
  update($("artifact-pulls"), items);
}

function changed({ name, tags = [], from, keep }) {
  const version = code(partsOf(name).version ?? name);
  if (from) return [`${tags.join(", ")} from `, code(from), " to ", version];
  const time = keep === "forever" ? ", held forever" : keep ? `, held for ${duration(keep).replace(/ 0 \w+$/, "")}` : "";
  return [version, tags.length ? ` (${tags.join(", ")})` : "", time];
}

// `more_artifacts` is left out, because it also counts the versions of other names.
function change({ action, artifacts, target, time_ms: time, token, client }) {
  const named = artifacts.slice(0, MOST_NAMED).flatMap((artifact, at) => [at ? ", " : "", ...changed(artifact)]);
  const more = Math.max(0, artifacts.length - MOST_NAMED);
  const what = named.length ? [...named, more ? ` and ${number(more)} more` : ""] : [shortened(target ?? "")];
  const notes = [date(time), who(token, client)];
  return item([element("b", "", action), " ", ...what], notes.filter(Boolean).join(" · "));
}

export function showHistory({ changes, total, wider_purge: purge, dropped_until_ms: dropped, shows_clients: showsClients, is_current: isCurrent }) {
  const items = changes.map(change);
  if (!isCurrent) items.unshift(plain("This member may lack the latest changes of its cluster."));
  if (total > changes.length) items.push(plain(code("straightway history"), ` has all ${number(total)} changes.`));
  else if (dropped) items.push(plain(`Changes before ${date(dropped)} may be forgotten.`));
  else if (!total) items.push(plain("No keep, import or removal is recorded."));
  if (purge) items.push(plain(`A purge${purge.token ? ` by ${purge.token}` : ""} on ${date(purge.time_ms)} may have taken files of this name.`));
  if (total && !showsClients) items.push(plain(tokenHint("an admin token", "to see who made the changes")));
  update($("artifact-history"), items);
}

export const showHistoryError = (text) => update($("artifact-history"), [plain(text)]);
