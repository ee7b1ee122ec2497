// Whether the node is well: one word in the header, and the reasons at the top of the page.
import { $, element, say, toned, update } from "./dom.js";
import { duration, sentence } from "./format.js";

const WORDS = {
  connecting: ["Connecting", "Connecting to the node"],
  ok: ["Healthy", "The node is healthy"],
  degraded: ["Degraded", "The node serves, but needs attention"],
  failing: ["Failing", "The node cannot serve all requests"],
  lost: ["No answer", "The node does not answer"],
};

function show(state, reasons, uptime = "") {
  const [word, headline] = WORDS[state];
  say($("state"), word, state);
  say($("verdict-h"), headline);
  say($("uptime"), uptime);
  toned(state, $("verdict"));
  update($("verdict-reasons"), reasons.map((reason) => element("li", "", sentence(reason))));
  document.body.classList.toggle("old", state === "lost");
}

export function showVerdict({ health, uptime_s: uptime }) {
  show(health.status, health.reasons.map(({ text }) => text), `up ${duration(uptime * 1000)}`);
}

// A node that is starting says so with an error.
export function showLoss(error) {
  show("lost", [error.status ? error.message : "The figures below are the last that it sent. This page keeps trying."]);
}

// The last verdict may be out of date.
export function showDoubt() {
  if ($("state").dataset.state === "ok") show("connecting", []);
}
