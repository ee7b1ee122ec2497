// The URLs with the most requests, bytes or misses. Each leads to its explanation.
import { link } from "./address.js";
import { ask, withQuery } from "./api.js";
import { $, breakable, element, row, say, update } from "./dom.js";
import { bytes, duration, number, sentence, shortened } from "./format.js";

const LIMIT = 8;

export async function loadHottest(by, signal) {
  const { urls, window_s: seconds } = await ask(withQuery("/api/top", { by, limit: LIMIT }), { signal });
  const table = $("hottest");
  update(table.tBodies[0], urls.map(({ url, requests, bytes: sent, misses }) =>
    row(table, [link(element("span", "", ...breakable(shortened(url))), "explain", { url }), number(requests), bytes(sent), number(misses)])));
  say($("hottest-window"), urls.length ? `in ${duration(seconds * 1000)}` : "");
  say($("hottest-said"), urls.length ? "" : `No recent ${by === "misses" ? by : "requests"}.`);
}

export function showHottestError(error) {
  // The verdict says if the node does not answer.
  if (error.status) say($("hottest-said"), sentence(error.message));
}
