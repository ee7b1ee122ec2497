// Where the browser of objects stands, and what takes the space there.
import { link } from "./address.js";
import { ask, missingFrom, withQuery } from "./api.js";
import { $, breakable, element, meter, row, say } from "./dom.js";
import { bytes, count, number, sentence, withoutValues } from "./format.js";
import { share } from "./results.js";

const FIRST_ROWS = 10;
const MOST_ROWS = 200;
// `/api/du` walks the cache, so paging and coming back reuse its answer.
const KEPT_MS = 60_000;
const REMARKS = { digests: "blobs without a name", unrouted: "no route leads there any longer" };

let known = null;

export function forgetFolders() {
  known = null;
}

// The parameters and the secrets of the view of a prefix.
export const placeOf = (prefix, cursor = "") => [{ prefix: withoutValues(prefix), cursor: withoutValues(cursor) }, { prefix, cursor }];

// The part of a key that follows the last whole folder of `prefix`.
export function below(prefix, key) {
  const folder = prefix.slice(0, prefix.split("?")[0].lastIndexOf("/") + 1);
  const shown = withoutValues(key);
  return (!folder.endsWith("//") && shown.startsWith(folder) && shown.slice(folder.length)) || shown;
}

// A key for a list, with its origin in the background.
export function setOff(shown) {
  const [, origin = "", rest] = shown.match(/^(\w+:\/\/[^/?]*\/(?=.))?(.*)$/s);
  return element("span", "", element("span", "kind", origin), ...breakable(rest));
}

export function showCrumbs(prefix) {
  // An origin is one step, and so is the last segment with its query.
  const steps = withoutValues(prefix).match(/^\w+:\/\/[^/?]*\/?|[^/?]*\/|.+/gs) ?? [];
  const crumbs = ["All objects", ...steps].map((step, at) =>
    (at === steps.length ? element("span", "", step) : link(step, "objects", { prefix: steps.slice(0, at).join("") })));
  $("crumbs").replaceChildren(...crumbs);
}

export async function loadFolders(prefix, signal) {
  if (known?.prefix !== prefix || performance.now() - known.at > KEPT_MS) {
    showRows(prefix, { rows: [] });
    say($("folders-sum"), "");
    say($("folders-said"), "Adding up the sizes…");
    try {
      known = { prefix, usage: await ask(withQuery("/api/du", { prefix, limit: MOST_ROWS }), { signal }), at: performance.now() };
    } catch (error) {
      if (!signal.aborted) say($("folders-said"), sentence(error.message), "failing");
      return;
    }
  }
  const { usage } = known;
  say($("folders-sum"), `${count(usage.objects, "object")}, ${bytes(usage.bytes)}${usage.routes?.some(({ route }) => route) ? ". The slices of a large file count as one." : ""}`);
  say($("folders-said"), missingFrom(usage), "degraded");
  // The list of objects already says all about a few files.
  const isFlat = usage.rows.length <= FIRST_ROWS && !usage.rest && usage.rows.every((folder) => !folder.prefix.endsWith("/") && folder.objects === 1);
  showRows(prefix, isFlat ? { rows: [] } : usage);
}

function showRows(prefix, usage, limit = FIRST_ROWS) {
  const table = $("folders");
  const line = (title, route, folder) => row(table, [title, route, number(folder.objects), [bytes(folder.bytes), meter(share(folder.bytes, usage.bytes) ?? 0)]]);
  const lines = usage.rows.slice(0, limit).map((folder) => {
    // The files of a package share no prefix, so its row has its name.
    if (folder.route && /^\w+:(?!\/\/)/.test(folder.prefix)) return line(link(folder.prefix, "artifacts", { search: folder.prefix }), folder.route, folder);
    // At the top, the path at the node tells more than the origin does.
    const hasPath = !prefix && folder.path && !REMARKS[folder.kind];
    const name = setOff(hasPath ? withoutValues(folder.path) : below(prefix, folder.prefix));
    const title = folder.prefix === prefix || folder.kind === "digests" ? name : link(name, "objects", ...placeOf(folder.prefix));
    const remark = REMARKS[folder.kind] ?? (hasPath ? `from ${withoutValues(folder.prefix)}` : "");
    return line([title, element("span", "note", remark)], folder.route ?? "", folder);
  });
  const more = usage.rows.length - limit;
  if (more <= 0 && usage.rest) lines.push(line("All others", "", usage.rest));
  table.tBodies[0].replaceChildren(...lines);
  $("folders-all").hidden = more <= 0;
  say($("folders-all"), `Show ${number(more)} more`);
  $("folders-all").onclick = () => showRows(prefix, usage, MOST_ROWS);
}
