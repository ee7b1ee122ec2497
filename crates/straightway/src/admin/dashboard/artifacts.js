// The view of models, images and packages: the catalogue of their names, or the page of one name.
import { here } from "./address.js";
import { isReader } from "./api.js";
import { artifact } from "./artifact.js";
import { catalogue } from "./catalogue.js";
import { showMirrors } from "./connect.js";
import { $, say } from "./dom.js";
import { sentence } from "./format.js";
import { onChange, watchJobs } from "./warm.js";

// The node reads all names for a list. The pause after it grows with the time that it took. A whole team may have the page open.
const LEAST_PAUSE_MS = isReader ? 30_000 : 3000;
const PAUSE_PER_MS = 20;

let loading = null;
let timer = null;

const pageFor = ({ name }) => (name ? artifact : catalogue);

async function load() {
  stop();
  const { signal } = (loading = new AbortController());
  const { params } = here();
  const began = performance.now();
  try {
    await pageFor(params).load(params, signal);
  } catch (error) {
    if (!signal.aborted) say($(params.name ? "artifact-said" : "artifacts-said"), sentence(error.message), "failing");
  }
  if (signal.aborted) return;
  timer = setTimeout(() => document.hidden || load(), Math.max(LEAST_PAUSE_MS, PAUSE_PER_MS * (performance.now() - began)));
}

function stop() {
  clearTimeout(timer);
  loading?.abort();
  loading = null;
}

onChange(() => loading && load());
document.addEventListener("visibilitychange", () => loading && !document.hidden && load());

export const artifacts = {
  enter({ params }) {
    catalogue.leave();
    $("catalogue").hidden = Boolean(params.name);
    $("artifact").hidden = !params.name;
    pageFor(params).enter(params);
    load();
    if (!isReader) watchJobs.start();
  },
  leave() {
    catalogue.leave();
    stop();
    watchJobs.stop();
  },
  onStats: showMirrors,
};
