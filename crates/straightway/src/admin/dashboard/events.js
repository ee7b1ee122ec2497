// The log of stored, evicted and purged objects.
import { $, element } from "./dom.js";
import { bytes, clock, withoutValues } from "./format.js";

const MOST_EVENTS = 200;
// A busy node has thousands of events in a second, so they are drawn in batches.
const DRAW_MS = 200;

let waiting = [];
let drawing = null;
let isShown = false;

export function logEvent(event) {
  if (event.kind !== "gap" && !event.key.startsWith($("filter").value)) return;
  waiting.push(event);
  if (waiting.length > 2 * MOST_EVENTS) waiting = waiting.slice(-MOST_EVENTS);
  if (isShown) drawing ??= setTimeout(draw, DRAW_MS);
}

// Events are collected all the time, and drawn only while they can be seen.
export function showEvents(shown) {
  isShown = shown;
  draw();
}

function draw() {
  const events = $("events");
  events.prepend(...waiting.slice(-MOST_EVENTS).reverse().map(line));
  while (events.childElementCount > MOST_EVENTS) events.lastElementChild.remove();
  [waiting, drawing] = [[], null];
}

function line({ kind, key, scope, timestamp, len, from, to, reason }) {
  const scoped = { prefix: `${key}*`, tag: `#${key}`, all: "everything" }[scope];
  const what = kind === "gap" ? `${from} to ${to} are missing (${reason})` : withoutValues(scoped ?? key);
  const time = element("span", "note", clock.format(timestamp));
  return element("li", kind, time, element("b", "", kind), element("code", "", what), element("span", "note", len === undefined ? "" : bytes(len)));
}
