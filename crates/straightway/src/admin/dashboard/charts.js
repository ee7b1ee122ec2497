// The charts of the overview, and the figures that their lines show.
import { Chart } from "./chart.js";
import { $ } from "./dom.js";
import { bytes, micros, percent, rate } from "./format.js";
import { CACHED, FETCHED, hitRatio, share, sum } from "./results.js";

// The charts of a node that has just started cover this time.
const YOUNG_S = 300;

const seconds = (name) => (step) => (step.seconds > 0 ? step[name] / step.seconds : null);

const POWERS = Array.from({ length: 50 }, (_, n) => 2 ** n);
const PERCENT = { format: percent, top: 100, steps: [25, 50] };
const ERRORS = { format: percent, top: 1 };
const TIMES = { format: micros, top: 1000 };
const BYTES = { format: (n) => `${bytes(n)}/s`, top: 1024, steps: POWERS };
const RATES = { format: rate, top: 1 };

// By the name of the figure: how it is drawn, and its lines, each with the value of one step.
const STORED = {
  "chart-hits": [PERCENT, ["of requests", "--a", (step) => share(step.hits, step.hits + step.misses)]],
  "chart-requests": [RATES, ["requests", "--a", seconds("requests")]],
  "chart-bytes": [BYTES, ["sent", "--a", seconds("sent_bytes")], ["stored", "--c", seconds("received_bytes")]],
  "chart-evictions": [RATES, ["objects and slices", "--c", (step) => (step.seconds > 0 ? (60 * step.evictions) / step.seconds : null)]],
  "chart-latency": [TIMES, ["p99", "--b", (step) => step.latency_p99_us || null], ["p50", "--a", (step) => step.latency_p50_us || null]],
};
const ROUTED = {
  ...STORED,
  "chart-hits": [PERCENT, ["of requests", "--a", hitRatio], ["of bytes", "--d", (step) => share(step.route_cached_bytes, step.route_bytes)]],
  "chart-requests": [RATES, ["from the cache", "--a", (step) => sum(step, CACHED) / step.seconds], ["from origins", "--c", (step) => sum(step, FETCHED) / step.seconds]],
  "chart-bytes": [BYTES, ["sent", "--a", seconds("sent_bytes")], ["from origins", "--c", seconds("origin_bytes")]],
  "chart-origins": [TIMES, ["p99", "--b", (step) => step.origin_latency_p99_us || null], ["p50", "--a", (step) => step.origin_latency_p50_us || null]],
  "chart-errors": [ERRORS, ["of origins", "--c", (step) => share(step.origin_errors, step.origin_requests)], ["of this node", "--bad", (step) => share(step.server_errors, step.requests)]],
};

const charts = new Map();

export function showCharts({ steps: columns, range_s: range, now_ms: end }, routed) {
  const times = columns.time_s ?? [];
  const steps = times.map((_, at) => Object.fromEntries(Object.entries(columns).map(([name, values]) => [name, values[at]])));
  const last = end / 1000;
  const first = Math.max(last - range, Math.min(times[0] ?? last, last - YOUNG_S));
  for (const [id, [drawn, ...lines]] of Object.entries(routed ? ROUTED : STORED)) {
    // A node that was reloaded or started again may have routes now.
    if (charts.get(id)?.routed !== routed) {
      $(id).querySelectorAll(".series, .plot").forEach((part) => part.remove());
      const series = lines.map(([label, color]) => ({ label, color }));
      charts.set(id, { routed, chart: new Chart($(id), { ...drawn, series }) });
    }
    charts.get(id).chart.show([times, ...lines.map(([, , value]) => steps.map(value))], [first, last]);
  }
}
