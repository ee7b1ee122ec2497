// The table of routes and mirrors, with a line for each of their origins. Failing origins come first.
import { ask } from "./api.js";
import { $, badge, element, meter, row, toned, update } from "./dom.js";
import { bytes, micros, number, percent } from "./format.js";
import { hitRatio, share, sum } from "./results.js";

// `/api/du` walks the cache. The pause after it is long, and grows with the time that it took.
const LEAST_PAUSE_MS = 15_000;
const PAUSE_PER_MS = 200;
const ERRORS = { unreachable: "unreachable", timed_out: "timed out", broken: "broke off", "5xx": "5xx" };

// The bytes of each route, and the size of the cache when they were counted.
const space = { routes: null, cacheBytes: null, dueAt: 0 };

export function forgetSpace() {
  if (space.dueAt !== Infinity) space.dueAt = 0;
}

async function measure({ cache, cluster }) {
  // The objects of a cluster may all be on other members.
  if (cache.objects === 0 && !cluster) Object.assign(space, { routes: [], cacheBytes: cache.bytes });
  if ((cache.bytes === space.cacheBytes && !cluster) || performance.now() < space.dueAt) return false;
  const began = performance.now();
  space.dueAt = Infinity;
  const usage = await ask("/api/du?limit=1").catch(() => null);
  space.dueAt = performance.now() + Math.max(LEAST_PAUSE_MS, PAUSE_PER_MS * (performance.now() - began));
  if (usage) Object.assign(space, { routes: usage.routes, cacheBytes: cache.bytes });
  return Boolean(usage);
}

const spaceOf = (name) => (space.routes ?? []).reduce((total, usage) => total + (usage.route === name ? usage.bytes : 0), 0);

let latest = null;

// `history` has the counts of the chosen period, `stats` what the routes are and which origins fail.
export function showRoutes(history, stats) {
  latest = [history, stats];
  measure(stats).then((isNew) => isNew && draw(...latest));
  draw(history, stats);
}

function draw(history, { routes: { by_route: configured, origins } }) {
  const fails = (address) => origins[address]?.failing === true;
  const routes = Object.entries(configured).map(([name, route]) => ({ ...route, name, requests: history.routes[name]?.requests ?? {} }));
  // The targets of redirects, for example.
  const others = Object.keys(history.origins).filter((address) => !routes.some((route) => route.origins.includes(address)));
  if (others.length) routes.push({ origins: others });
  const rank = (route) => [route.origins.some(fails), route.requests ? sum(route.requests) : -1];
  routes.sort((route, other) => rank(other)[0] - rank(route)[0] || rank(other)[1] - rank(route)[1]);
  const table = $("routes");
  const rows = routes.flatMap((route) => {
    const addresses = [...route.origins].sort((origin, other) => fails(other) - fails(origin));
    const lines = addresses.map((address) => originCells(address, history.origins[address], fails(address)));
    return (lines.length ? lines : [["", "", "", "", ""]]).map((cells, line) => {
      const made = row(table, [...(line === 0 ? routeCells(route) : ["", "", "", ""]), ...cells]);
      made.classList.toggle("further", line > 0);
      return made;
    });
  });
  const unroutedBytes = spaceOf(null);
  if (unroutedBytes) rows.push(row(table, [element("span", "note", "Without a route"), "", "", bytes(unroutedBytes), "", "", "", "", ""]));
  update(table.tBodies[0], rows);
}

function routeCells({ name, kind, requests }) {
  if (name === undefined) return [element("span", "note", "Other origins"), "", "", ""];
  const ratio = hitRatio(requests);
  return [
    kind === "mirror" ? [name, badge("mirror")] : name,
    number(sum(requests)),
    [ratio === null ? "–" : percent(ratio), meter(ratio ?? 0)],
    space.routes ? bytes(spaceOf(name)) : "…",
  ];
}

function originCells(address, origin, isFailing) {
  const name = isFailing ? [address, badge("failing", "failing")] : address;
  if (!origin) return [name, "0", "–", "–", "–"];
  const failed = Object.entries(origin.errors).filter(([, times]) => times > 0);
  // A body may break off in a later period than that of its request.
  const errors = element("span", "", percent(Math.min(100, share(sum(origin.errors), origin.requests))));
  errors.title = failed.map(([kind, times]) => `${number(times)} ${ERRORS[kind] ?? kind}`).join(", ");
  if (failed.length) toned(isFailing ? "failing" : "degraded", errors);
  // The quantiles of an empty histogram are 0.
  const latency = origin.latency_p99_us > 0 ? [micros(origin.latency_p50_us), micros(origin.latency_p99_us)] : ["no answer", "–"];
  return [name, number(origin.requests), errors, ...latency];
}
