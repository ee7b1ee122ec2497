// The node's current figures, and charts of the last hours. Polled every two seconds while the page is visible.
import { Chart } from "./chart.js";
import { bytes, micros, number, percent, rate } from "./format.js";

const PERIOD_MS = 2000;
const PATIENCE_MS = 5000;
const YOUNG_S = 300;
const MOST_ORIGINS = 12;
const $ = (id) => document.getElementById(id);

const RESULTS = ["hit", "stale", "revalidated", "miss", "joined", "bypass", "failed"];
const CACHED = ["hit", "stale", "revalidated"];
const FETCHED = ["miss", "joined", "bypass"];
const sum = (figures, names) => names.reduce((total, name) => total + (figures[name] ?? 0), 0);
const share = (part, all) => (all > 0 ? (100 * part) / all : null);

// Answered from the cache, of all requests: those behind routes if there are any, else those for stored objects.
const hits = (figures, routed) => (routed ? share(sum(figures, CACHED), sum(figures, RESULTS)) : share(figures.hits, figures.hits + figures.misses));
const errors = (figures) => share(figures.server_errors, figures.requests);
const seconds = (n) => (figures) => figures.seconds > 0 ? figures[n] / figures.seconds : null;

const POWERS = Array.from({ length: 50 }, (_, n) => 2 ** n);
const PERCENT = { format: percent, top: 100, steps: [25, 50] };
const ERRORS = { format: percent, top: 1 };
const TIMES = { format: micros, top: 1000 };
const BYTES = { format: (n) => `${bytes(n)}/s`, top: 1024, steps: POWERS };
const RATES = { format: rate, top: 1 };

// By the name of the figure: how it is drawn, and its lines, each with the value of one step.
const STORED = {
  "chart-hits": [PERCENT, ["of requests", "--a", (step) => hits(step, false)]],
  "chart-requests": [RATES, ["requests", "--a", seconds("requests")]],
  "chart-bytes": [BYTES, ["sent", "--a", seconds("sent_bytes")], ["stored", "--c", seconds("received_bytes")]],
  "chart-latency": [TIMES, ["p99", "--b", (step) => step.latency_p99_us || null], ["p50", "--a", (step) => step.latency_p50_us || null]],
};
const ROUTED = {
  ...STORED,
  "chart-hits": [PERCENT, ["of requests", "--a", (step) => hits(step, true)], ["of bytes", "--d", (step) => share(step.route_cached_bytes, step.route_bytes)]],
  "chart-requests": [RATES, ["from the cache", "--a", (step) => sum(step, CACHED) / step.seconds], ["from origins", "--c", (step) => sum(step, FETCHED) / step.seconds]],
  "chart-bytes": [BYTES, ["sent", "--a", seconds("sent_bytes")], ["from origins", "--c", seconds("origin_bytes")]],
  "chart-origins": [TIMES, ["p99", "--b", (step) => step.origin_latency_p99_us || null], ["p50", "--a", (step) => step.origin_latency_p50_us || null]],
  "chart-errors": [ERRORS, ["of origins", "--c", (step) => share(step.origin_errors, step.origin_requests)], ["of this node", "--bad", errors]],
};

export class Figures {
  // `ask(path, method, body, signal)` speaks to the node. `onStats` gets all its statistics.
  constructor(ask, onStats) {
    Object.assign(this, { ask, onStats });
    this.charts = new Map();
    this.range = Number(sessionStorage.getItem("range")) || 3600;
    for (const button of document.querySelectorAll("[data-range]")) {
      button.onclick = () => {
        this.range = Number(button.dataset.range);
        sessionStorage.setItem("range", this.range);
        this.start();
      };
    }
  }

  // Starts polling, or polls at once.
  start() {
    for (const button of document.querySelectorAll("[data-range]")) {
      button.setAttribute("aria-pressed", Number(button.dataset.range) === this.range);
      if (Number(button.dataset.range) === this.range) this.name = button.textContent;
    }
    clearTimeout(this.timer);
    this.run = (this.run ?? 0) + 1;
    this.turn(this.run);
  }

  async turn(run) {
    if (!document.hidden || !this.charts.size) {
      const signal = AbortSignal.timeout(PATIENCE_MS);
      try {
        const [history, stats] = await Promise.all(
          [`/api/history?range_s=${this.range}`, "/api/stats"].map((path) => this.ask(path, "GET", undefined, signal)),
        );
        if (run !== this.run) return;
        this.show(history, stats);
        this.onStats(stats);
        document.body.classList.remove("old");
      } catch {
        document.body.classList.add("old");
      }
    }
    if (run === this.run) this.timer = setTimeout(() => this.turn(run), PERIOD_MS);
  }

  show({ now, steps: columns, origins, range_s: range, now_ms: end }, stats) {
    const routed = stats.routes.configured > 0;
    document.body.classList.toggle("routed", routed);
    const steps = (columns.time_s ?? []).map((_, at) =>
      Object.fromEntries(Object.entries(columns).map(([name, values]) => [name, values[at]])));
    const all = {};
    for (const step of steps) for (const name in step) all[name] = (all[name] ?? 0) + step[name];
    this.tiles(now, all, stats, routed);
    // The charts of a node that has just started begin with it.
    const [last, first] = [end / 1000, steps[0]?.time_s ?? 0];
    this.lines(routed ? ROUTED : STORED, steps, [Math.max(last - range, Math.min(first, last - YOUNG_S)), last]);
    this.origins(Object.entries(origins));
    this.first(stats, routed);
  }

  tiles(now, all, { cache, zero_copy: ways }, routed) {
    const say = (id, value, write) => { $(id).textContent = value === null || Number.isNaN(value) ? "–" : write(value); };
    const during = `in ${this.name}`;
    say("hit_ratio", hits(now, routed), percent);
    const before = hits(all, routed);
    $("hit_ratio-more").textContent = before === null ? "" : `${percent(before)} ${during}`;
    say("requests", seconds("requests")(now), rate);
    $("requests-more").textContent = errors(now) ? `${percent(errors(now))} errors` : "no errors";
    say("served", seconds("sent_bytes")(now), bytes);
    $("served-more").textContent = routed
      ? `${bytes(now.origin_bytes / now.seconds || 0)} from origins`
      : `${bytes(now.received_bytes / now.seconds || 0)} stored`;
    say("latency", now.latency_p50_us || null, micros);
    $("latency-more").textContent = now.latency_p99_us ? `p99 ${micros(now.latency_p99_us)}` : "";
    const spared = Math.max(0, sum(all, RESULTS) - (all.origin_requests ?? 0));
    say("spared", Math.max(0, (all.route_bytes ?? 0) - (all.origin_bytes ?? 0)), bytes);
    $("spared-more").textContent = `${number(spared)} requests ${during}`;
    $("objects").textContent = number(cache.objects);
    $("filled").textContent = `${bytes(cache.bytes)} of ${bytes(cache.capacity)}`;
    const copied = ways.bytes_served ? ways.bytes_copied / ways.bytes_served : 0;
    $("copied").textContent = copied.toFixed(copied < 0.1 ? 4 : 2);
  }

  lines(wanted, steps, range) {
    const times = steps.map((step) => step.time_s);
    for (const [id, [drawn, ...lines]] of Object.entries(wanted)) {
      // A node that was started again may have routes now.
      if (this.charts.get(id)?.lines !== lines.length) {
        $(id).querySelectorAll(".series, .plot").forEach((part) => part.remove());
        const series = lines.map(([label, color]) => ({ label, color }));
        this.charts.set(id, { lines: lines.length, chart: new Chart($(id), { ...drawn, series }) });
      }
      this.charts.get(id).chart.show([times, ...lines.map(([, , value]) => steps.map(value))], range);
    }
  }

  origins(origins) {
    $("slowest").hidden = origins.length === 0;
    const slowest = origins.sort(([, one], [, other]) => other.latency_p50_us - one.latency_p50_us || other.requests - one.requests);
    $("origins").tBodies[0].replaceChildren(...slowest.slice(0, MOST_ORIGINS).map(([name, origin]) => {
      const row = document.createElement("tr");
      const failed = Object.entries(origin.errors).filter(([, count]) => count > 0);
      const cells = [
        name,
        number(origin.requests),
        micros(origin.latency_p50_us),
        micros(origin.latency_p99_us),
        percent(share(sum(origin.errors, Object.keys(origin.errors)), origin.requests)),
      ];
      for (const text of cells) row.insertCell().textContent = text;
      row.lastElementChild.title = failed.map(([kind, count]) => `${number(count)} ${kind.replace("_", " ")}`).join(", ");
      row.lastElementChild.dataset.state = failed.length ? "bad" : "";
      return row;
    }));
  }

  // An empty cache says what to do first.
  first({ cache, info }, routed) {
    $("first").hidden = cache.objects > 0;
    const url = new URL(info.url);
    // The node listens on all addresses: the one of this page is one of them.
    if (["0.0.0.0", "[::]"].includes(url.hostname)) url.hostname = location.hostname;
    $("first-why").textContent = routed
      ? "The cache is empty. Requests fill it from the origin:"
      : "The cache is empty. Store a file:";
    $("first-how").textContent = routed ? `curl -sD - -o /dev/null ${url.href}` : `curl -T notes.txt ${url.href}notes.txt`;
  }
}
