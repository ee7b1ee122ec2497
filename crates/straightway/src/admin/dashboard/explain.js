// What the node would do with a request, and why.
import { go, here } from "./address.js";
import { ask, withQuery } from "./api.js";
import { $, element, say } from "./dom.js";
import { NEVER_MS, bytes, duration, sentence, withoutValues } from "./format.js";
import { confirmPurge } from "./purge.js";
import { resultBadge } from "./results.js";

const INVITATION = "Says whether a request would be a hit, and which setting would change that. No origin is asked.";
// The node hides secrets, and cuts long URLs.
const SHORTENED = /=(REDACTED|…)(&|$)|\/t\/REDACTED|…$/;

let loading = null;

async function load(url, headers, signal) {
  const header = headers.split("\n").map((line) => line.trim());
  const answer = await ask(withQuery("/api/explain", { url, header }), { signal });
  const { result, reason, summary, stored, advice, table, key } = answer;
  $("explained-h").replaceChildren(resultBadge(result), element("code", "", reason ?? ""));
  say($("explained-summary"), sentence(summary));
  $("explained-facts").replaceChildren(...facts(answer).flatMap(([name, value]) => [element("dt", "", name), element("dd", "", value)]));
  $("explained-advice").hidden = advice.length === 0;
  $("explained-sentences").replaceChildren(...advice.map((text) => element("li", "", sentence(text))));
  $("explained-table").hidden = !table;
  say($("explained-table"), table?.trimEnd() ?? "");
  $("explained-purge").hidden = !stored || SHORTENED.test(key);
  $("explained-purge").onclick = () => confirmPurge("key", [key]);
  $("explained").hidden = false;
}

// Pairs of a name and a value.
function facts({ route, key, stored, varies_by: variesBy }) {
  const code = (text) => text && element("code", "", text);
  const pairs = [["Route", route ?? "none: the node's own objects"], ["Key", code(key)], ["Varies by", code(variesBy.join(", "))]];
  if (stored) {
    const { status, len, slices, age_s: age, lifetime_s: lifetime, lifetime_source: source, is_fresh: isFresh } = stored;
    const parts = [`status ${status}`, len !== null && bytes(len), slices && `${slices.stored} of ${slices.total} slices`];
    pairs.push(
      ["Stored", parts.filter(Boolean).join(", ")],
      ["Age", `${duration(age * 1000)}, ${isFresh ? "fresh" : "stale"}`],
      ["Lifetime", lifetime === null || lifetime * 1000 > NEVER_MS ? "unlimited" : `${duration(lifetime * 1000)}${source === "none" ? "" : `, from ${source}`}`],
      ["Cache-Control", code(stored.cache_control)],
      ["ETag", code(stored.etag)],
    );
  } else {
    pairs.push(["Stored", "nothing"]);
  }
  return pairs.filter(([, value]) => value);
}

$("explain").onsubmit = (event) => {
  event.preventDefault();
  const { params, secrets } = here();
  const url = $("explain-url").value.trim();
  // The query and the headers may hold credentials.
  go("explain", { url: withoutValues(url) }, { url: (url === params.url && secrets.url) || url, headers: $("explain-headers").value });
};

export const explain = {
  enter({ params, secrets }) {
    const { url = "", headers = "" } = { ...params, ...secrets };
    this.leave();
    $("explain-url").value = params.url ?? "";
    $("explain-headers").value = headers;
    $("explain-more").open = headers !== "";
    $("explained").hidden = true;
    if (!url) return say($("explain-said"), INVITATION);
    if (SHORTENED.test(url)) return say($("explain-said"), "A part of this URL is hidden, because it is long or may be a secret. Enter the whole URL.");
    say($("explain-said"), "");
    loading = new AbortController();
    const { signal } = loading;
    load(url, headers, signal).catch((error) => signal.aborted || say($("explain-said"), sentence(error.message), "failing"));
  },
  leave() {
    loading?.abort();
  },
};
