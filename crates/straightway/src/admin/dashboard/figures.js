// The tiles of the overview, the space of the cache and its disks, and the first steps for an empty cache.
import { isOffline } from "./api.js";
import { publicUrl } from "./connect.js";
import { $, badge, breakable, element, meter, row, say, update } from "./dom.js";
import { bytes, count, micros, number, percent, rate } from "./format.js";
import { RESULTS, hitRatio, share, sum } from "./results.js";

const show = (id, value, write) => say($(id), value === null ? "–" : write(value));

// `now` covers the last seconds, `total` the chosen period, which is called `period`.
export function showTiles({ now, total }, routed, period) {
  const perSecond = (name) => (now.seconds > 0 ? now[name] / now.seconds : 0);
  const ratio = routed ? hitRatio(total) : share(total.hits, total.hits + total.misses);
  const asked = routed ? sum(total, RESULTS) : total.hits + total.misses;
  show("hit_ratio", ratio, percent);
  say($("hit_ratio-more"), `${asked ? `of ${count(asked, routed ? "request" : "lookup")}` : "no requests"} in ${period}`);
  // The hits of `warm` save no client a download. Its misses cancel out against the bytes from origins.
  show("spared", Math.max(0, total.route_bytes - total.warm_hit_bytes - total.origin_bytes), bytes);
  const sparedRequests = asked - total.warm_hits - total.origin_requests;
  say($("spared-more"), `${sparedRequests > 0 ? `${count(sparedRequests, "request")} ` : ""}in ${period}`);
  show("requests", perSecond("requests"), rate);
  const errors = share(now.server_errors, now.requests);
  say($("requests-more"), errors ? `${percent(errors)} errors` : "no errors", errors ? "failing" : undefined);
  show("served", perSecond("sent_bytes"), bytes);
  say($("served-more"), routed ? `${bytes(perSecond("origin_bytes"))} from origins` : `${bytes(perSecond("received_bytes"))} stored`);
  show("latency", now.latency_p50_us || null, micros);
  say($("latency-more"), now.latency_p99_us ? `p99 ${micros(now.latency_p99_us)}` : "no requests now");
}

export function showSpace({ total }, { cache, cluster }, routed, period) {
  // Keeps claim their space before their files arrive, and sizes are rounded up.
  const used = Math.min(cache.bytes, cache.capacity);
  const kept = Math.min(Math.max(cache.kept_bytes - cache.kept_lost_bytes, 0), used);
  say($("fullness"), `${Math.round(share(used, cache.capacity))} % full`);
  // The cache holds some space free for new objects, so it evicts below 100 %.
  $("evicting").hidden = !(total.evictions > 0);
  say($("filled"), `${bytes(used)} of ${bytes(cache.capacity)}, with headers and padding`);
  $("space-kept").style.width = `${share(kept, cache.capacity)}%`;
  $("space-other").style.width = `${share(used - kept, cache.capacity)}%`;
  show("kept", kept, bytes);
  const lost = cache.kept_lost_files > 0 ? `; ${bytes(cache.kept_lost_bytes)} lost` : "";
  say($("kept-more"), `of at most ${bytes(cache.keep_limit_bytes)}${lost}`);
  show("evictable", used - kept, bytes);
  show("objects", cache.objects, number);
  say($("objects-more"), cluster ? "on this member" : routed ? "including slices" : "");
  say($("evicted"), `${number(total.evictions)} in ${period}`);
  say($("evicted-more"), `${number(cache.evictions)} since the start`);
}

// The statistics list disks only if there are several.
export function showDisks({ disks = [], health }) {
  const table = $("disks");
  $("disks-card").hidden = disks.length === 0;
  update(table.tBodies[0], disks.map(({ path, in_use: inUse, bytes: stored, capacity, io_errors: errors }) => {
    if (!inUse) return row(table, [breakable(path), badge("not in use", "failing"), "", "", number(errors)]);
    const hasTrouble = health.reasons.some(({ subject }) => subject === path);
    const used = Math.min(stored, capacity);
    const part = share(used, capacity);
    return row(table, [
      breakable(path),
      hasTrouble ? badge("needs attention", "degraded") : badge("in use", "ok"),
      element("span", "filled", meter(part), `${Math.round(part)} %`),
      `${bytes(used)} of ${bytes(capacity)}`,
      number(errors),
    ]);
  }));
}

export function showFirstSteps(stats, routed) {
  const routes = Object.entries(stats.routes.by_route);
  // These steps need an origin.
  $("first").hidden = isOffline(stats) || stats.cache.objects > 0 || stats.cluster?.objects > 0 || routes.some(([, { requests }]) => sum(requests) > 0);
  const href = publicUrl(stats);
  if (!routed) {
    say($("first-why"), "The cache is empty, and the node has no routes. Store a file:");
    say($("first-how"), `curl -T notes.txt ${href}notes.txt`);
  } else if (routes.every(([, { kind }]) => kind === "mirror")) {
    say($("first-why"), "The cache is empty. Give a client its line from “Connect a client” below. The node is at:");
    say($("first-how"), href);
  } else {
    const paths = routes.map(([name]) => name).filter((name) => /^\/[\w/.-]*$/.test(name));
    say($("first-why"), "The cache is empty. Ask for a URL twice, and its Cache-Status shows a miss and then a hit:");
    say($("first-how"), `curl -sD - -o /dev/null ${href}${(paths.sort()[0] ?? "/").slice(1)}`);
  }
}
