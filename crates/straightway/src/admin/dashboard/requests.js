// Requests as they end. The node records them only for subscribers, so the page subscribes only while they can be seen.
import { go, link } from "./address.js";
import { refusal, token, withQuery } from "./api.js";
import { $, breakable, element, row, say, toned } from "./dom.js";
import { Feed } from "./feed.js";
import { bytes, clock, count, micros, sentence } from "./format.js";
import { RESULTS, resultBadge } from "./results.js";

const MOST_ROWS = 200;
// Thousands of requests may end in a second, so they are drawn in batches.
const DRAW_MS = 200;

let path = null; // of the feed, with the filters
let isOpen = false;
let isPaused = false;
let feed = null;
let waiting = [];
let drawing = null;

function subscribe() {
  feed?.close();
  feed = null;
  $("live-pause").textContent = isPaused ? "Resume" : "Pause";
  if (isPaused) say($("live-said"), "Paused. Requests are not recorded meanwhile.");
  if (isOpen && !isPaused && !document.hidden) feed = new Feed(`.${path}`, { token: token(), onEvent: take, onState: tell });
}

async function tell(state) {
  $("live").dataset.feed = state;
  if (state === "open") say($("live-said"), `Live. Requests appear when they end, and the last ${MOST_ROWS} stay.`);
  if (state !== "lost") return;
  const lost = feed;
  const error = await refusal(path);
  if (feed !== lost || $("live").dataset.feed === "open") return;
  say($("live-said"), sentence(error?.message ?? "the connection was lost"), "failing");
  // A wrong filter stays wrong.
  if (error?.status === 400) feed.close();
}

function take(event) {
  waiting.push(event);
  if (waiting.length > 2 * MOST_ROWS) waiting = waiting.slice(-MOST_ROWS);
  drawing ??= setTimeout(draw, DRAW_MS);
}

function draw() {
  const body = $("live").tBodies[0];
  body.prepend(...waiting.slice(-MOST_ROWS).reverse().map((event) => row($("live"), cells(event))));
  while (body.rows.length > MOST_ROWS) body.lastElementChild.remove();
  [waiting, drawing] = [[], null];
}

function cells(event) {
  const time = element("span", "note", clock.format(event.timestamp));
  if (event.kind === "gap") return [element("span", "note", `${count(event.to - event.from, "request")} left out`), time, "", "", "", "", "", ""];
  const { method, host, target, status, result, reason, route, complete, client, token: tokenName } = event;
  const url = host && target.startsWith("/") ? `http://${host}${target}` : target;
  const why = [reason, complete ? null : "aborted"].filter(Boolean).join(", ");
  return [
    [element("span", "note", `${method} `), link(element("span", "", ...breakable(target)), "explain", { url })],
    time,
    [client ?? "", ...(tokenName ? [element("span", "note", ` ${tokenName}`)] : [])],
    toned({ 4: "degraded", 5: "failing" }[Math.floor(status / 100)], element("span", "", String(status))),
    [result && resultBadge(result), why && element("span", "note", why)].filter(Boolean),
    route ?? "",
    bytes(event.bytes),
    micros(event.took_us),
  ];
}

function filter(event) {
  event.preventDefault();
  const value = (name) => $(`live-${name}`).value.trim();
  go("requests", { prefix: value("prefix"), status: value("status").split(/[\s,]+/).filter(Boolean).join(), result: value("result") });
}

$("live-result").append(...RESULTS.map((result) => new Option(result)));
$("live-filter").onsubmit = filter;
$("live-result").onchange = filter;
$("live-pause").onclick = () => {
  isPaused = !isPaused;
  subscribe();
};
document.addEventListener("visibilitychange", subscribe);

export const requests = {
  enter({ params: { prefix = "", status = "", result = "" } }) {
    const wanted = withQuery("/events", { requests: true, prefix, status, result });
    // Coming back from an explanation finds the same rows.
    if (wanted !== path) {
      $("live").tBodies[0].replaceChildren();
      [path, waiting, isPaused] = [wanted, [], false];
    }
    for (const [name, value] of Object.entries({ prefix, status, result })) $(`live-${name}`).value = value;
    isOpen = true;
    subscribe();
  },
  leave() {
    isOpen = false;
    subscribe();
  },
};
