// Why requests behind routes were not hits.
import { $, element, meter, row, say, update } from "./dom.js";
import { number, percent } from "./format.js";
import { share, sum } from "./results.js";

// By the name in `Cache-Status`.
const MEANINGS = {
  "not-yet-stored": "first request, or evicted or purged since",
  "new-variant": "stored for other values of the headers in Vary",
  "missing-slice": "this part of the file was not stored yet",
  "expired": "the stored response's lifetime was over",
  "no-lifetime": "the origin states no lifetime; set ttl",
  "no-cache": "the origin wants to be asked each time",
  "stale-on-arrival": "its lifetime is zero, or already used up",
  "no-store": "the origin forbids storing it",
  "private": "the origin says that it is for one user",
  "credentials": "the request had a cookie or a token",
  "too-large": "larger than max_object",
  "no-room": "would have pushed out hot objects",
  "status": "responses with this status are not stored",
  "vary-all": "the response has Vary: *",
  "stream": "a stream of events",
  "range": "a range that cannot be stored as a slice",
  "conditional": "the origin answered a condition, without a body",
  "head": "HEAD has no body to store",
  "method": "not GET or HEAD, or a request with a body",
  "request-no-store": "the client forbids storing it",
  "request-no-cache": "the client asked for a newer response",
  "cache-off": "the route has cache = false",
  "passed-on": "the mirror does not cache this path",
  "own-answer": "the mirror answers this path itself",
  "denied": "allow or deny of the mirror refuses it",
  "unverified": "the index with the file's digest could not be read",
  "other-member": "relayed from another member of the cluster",
  "superseded": "a purge or another request came in between",
  "cannot-store": "the cache lacked space or memory, or its disk failed",
  "unusable": "the stored response could not answer this request",
  "origin-error": "the origin failed, or the node is offline",
};

// `routes`: the counts of each route.
export function showReasons(routes) {
  const counts = {};
  for (const { reasons } of Object.values(routes)) {
    for (const [reason, times] of Object.entries(reasons)) counts[reason] = (counts[reason] ?? 0) + times;
  }
  const seen = Object.entries(counts).filter(([, times]) => times > 0).sort(([, times], [, other]) => other - times);
  const table = $("reasons");
  update(table.tBodies[0], seen.map(([reason, times]) => {
    const part = share(times, sum(counts));
    const name = [element("code", "", reason), " ", element("span", "note", MEANINGS[reason] ?? "")];
    return row(table, [name, number(times), [percent(part), meter(part)]]);
  }));
  say($("reasons-said"), seen.length ? "" : "There were no misses in this period.");
}
