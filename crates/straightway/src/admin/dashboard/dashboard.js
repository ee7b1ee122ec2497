// The page of the admin listener: shows the view that the URL names, and watches whether the node is well.
//
// A view has `enter(place)`, which is also called when only its parameters change, and `leave()`. With `onStats(stats)` it gets the
// node's statistics while it is shown.
import { aim, follow, here } from "./address.js";
import { ask, isOffline, isReader, onToken, refusal, token } from "./api.js";
import { artifacts } from "./artifacts.js";
import { $, say } from "./dom.js";
import { logEvent } from "./events.js";
import { explain } from "./explain.js";
import { Feed } from "./feed.js";
import { forgetFolders } from "./folders.js";
import { internals } from "./internals.js";
import { cluster } from "./members.js";
import { objects } from "./objects.js";
import { overview } from "./overview.js";
import { Poll } from "./poll.js";
import { onPurged } from "./purge.js";
import { requests } from "./requests.js";
import { forgetSpace } from "./routes.js";
import { setup } from "./setup.js";
import { showDoubt, showLoss, showVerdict } from "./verdict.js";

const VIEWS = isReader ? { artifacts, setup } : { overview, artifacts, setup, objects, explain, requests, cluster, internals };
const PAUSE_MS = 2000;

let home = isReader ? "artifacts" : null; // the view of a URL that names none, once the node has said whether it has mirrors
let shown = null;
let stats = null;
let feed = null;

function show(place) {
  const name = Object.hasOwn(VIEWS, place.view) ? place.view : home;
  if (!name) return;
  const isFirst = shown === null;
  if (shown !== name) VIEWS[shown]?.leave();
  shown = name;
  for (const other in VIEWS) {
    $(`view-${other}`).hidden = other !== name;
    $(`tab-${other}`).ariaCurrent = other === name ? "page" : null;
  }
  document.body.dataset.view = name;
  document.title = `${$(`tab-${name}`).textContent} · Straightway`;
  VIEWS[name].enter(place);
  if (stats) VIEWS[name].onStats?.(stats);
  // The link that led here may be gone.
  if (!isFirst && !document.activeElement?.offsetParent) $("main").focus({ preventScroll: true });
}

const watch = new Poll(PAUSE_MS, async (signal) => {
  stats = await ask("/api/stats", { signal });
  document.body.classList.toggle("routed", stats.routes.configured > 0);
  document.body.classList.toggle("mirroring", Object.values(stats.routes.by_route).some(({ kind }) => kind === "mirror"));
  document.body.classList.toggle("clustered", Boolean(stats.cluster));
  document.body.classList.toggle("offline", isOffline(stats));
  $("tab-cluster").hidden = !stats.cluster;
  showVerdict(stats);
  home = document.body.classList.contains("mirroring") ? "artifacts" : "overview";
  if (shown) VIEWS[shown].onStats?.(stats);
  else show(here());
}, showLoss);

function onFeedState(state) {
  const wasOpen = document.body.dataset.feed === "open";
  document.body.dataset.feed = state;
  if (state === "open") document.body.classList.remove("locked");
  if (state !== "lost") return;
  // The feed notices the loss of the node before the next poll does.
  if (wasOpen) {
    showDoubt();
    watch.start();
  }
  // Offers the field for the token, if that is the reason.
  refusal("/events");
}

function listen() {
  if (isReader) return;
  feed?.close();
  const onEvent = (event) => (event.kind === "stats" ? say($("node"), event.node) : logEvent(event));
  feed = new Feed("./events", { token: token(), onEvent, onState: onFeedState });
}

for (const name in VIEWS) aim($(`tab-${name}`), name);
$("skip").onclick = () => $("main").focus();
// A hidden tab does not poll.
document.addEventListener("visibilitychange", showDoubt);
onToken(() => {
  listen();
  show(here());
});
onPurged(() => {
  forgetSpace();
  forgetFolders();
  show(here());
});
follow(show);
if (!isReader) watch.start();
listen();
