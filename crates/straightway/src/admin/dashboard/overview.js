// The first view: how well the cache works, for the node and for each route.
import { go, here } from "./address.js";
import { ask } from "./api.js";
import { showCharts } from "./charts.js";
import { showMirrors } from "./connect.js";
import { $, choose } from "./dom.js";
import { showDisks, showFirstSteps, showSpace, showTiles } from "./figures.js";
import { loadHottest, showHottestError } from "./hottest.js";
import { Poll } from "./poll.js";
import { showReasons } from "./reasons.js";
import { showRoutes } from "./routes.js";

const PAUSE_MS = 2000;

let range = null; // the chosen button
let by = null;
let history = null;
let stats = null;

const figures = new Poll(PAUSE_MS, async (signal) => {
  history = await ask(`/api/history?range_s=${range.value}`, { signal });
  draw();
});
const hottest = new Poll(PAUSE_MS, (signal) => loadHottest(by.value, signal), showHottestError);

function draw() {
  if (!history || !stats) return;
  const routed = stats.routes.configured > 0;
  showFirstSteps(stats, routed);
  showTiles(history, routed, range.textContent);
  showSpace(history, stats, routed, range.textContent);
  showDisks(stats);
  showCharts(history, routed);
  showMirrors(stats);
  if (!routed) return;
  showRoutes(history, stats);
  showReasons(history.routes);
}

for (const [name, group] of [["range", $("ranges")], ["by", $("hottest-by")]]) {
  for (const button of group.children) button.onclick = () => go("overview", { ...here().params, [name]: button.value });
}

export const overview = {
  enter({ params }) {
    range = choose($("ranges"), params.range, "3600");
    by = choose($("hottest-by"), params.by, "requests");
    history = null;
    figures.start();
    hottest.start();
  },
  leave() {
    figures.stop();
    hottest.stop();
  },
  onStats(latest) {
    stats = latest;
    draw();
  },
};
