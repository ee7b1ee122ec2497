// The page of the admin listener: numbers from the feed, forms that speak to the API. Nothing is loaded from elsewhere.
import { Feed } from "./feed.js";
import { Figures } from "./figures.js";
import { bytes, duration, number } from "./format.js";
import { Members } from "./members.js";

const MOST_EVENTS = 200;
const $ = (id) => document.getElementById(id);
let feed = null;

function show(now) {
  $("node").textContent = now.node;
  $("uptime").textContent = `up ${duration(now.uptime_ms)}`;
  ways([["writev from the mapping", now.writev_bytes], ["sendfile", now.sendfile_bytes], ["pread (copied)", now.pread_bytes]]);
}

function ways(parts) {
  const total = parts.reduce((sum, [, n]) => sum + n, 0);
  $("ways").replaceChildren(...parts.map(([name, n], index) => {
    const part = document.createElement("div");
    part.className = `w${index}`;
    part.style.flexGrow = total ? n / total : 0;
    part.title = name;
    return part;
  }));
  const legend = parts.flatMap(([name, n], index) => {
    const mark = document.createElement("i");
    mark.className = `w${index}`;
    return [mark, `${name} ${bytes(n)}`];
  });
  $("ways-legend").replaceChildren(...legend);
}

function list(event) {
  const wanted = $("filter").value;
  const kind = event.kind;
  if (wanted && kind !== "gap" && !event.key.startsWith(wanted)) return;
  const line = document.createElement("li");
  line.className = kind;
  const cell = (tag, text) => {
    const element = document.createElement(tag);
    element.textContent = text;
    return element;
  };
  const scope = { prefix: `${event.key}*`, tag: `#${event.key}`, all: "everything" }[event.scope];
  const key = kind === "gap" ? `${event.from} to ${event.to} are missing (${event.reason})` : scope ?? event.key;
  const time = new Date(event.timestamp).toLocaleTimeString();
  // Any value in a query may be a signature or a token.
  const shown = String(key ?? "").replace(/\?.*/s, (query) => query.replace(/=[^&]*/g, "=…"));
  line.append(cell("span", time), cell("b", kind), cell("code", shown));
  if (event.len !== undefined) line.append(cell("span", bytes(event.len)));
  const events = $("events");
  events.prepend(line);
  while (events.childElementCount > MOST_EVENTS) events.lastElementChild.remove();
}

const headers = () => {
  const token = $("token").value;
  return { "Content-Type": "application/json", ...(token && { Authorization: `Bearer ${token}` }) };
};

async function ask(path, method = "GET", body = undefined, signal = undefined) {
  const answer = await fetch(path, { method, headers: headers(), body: body && JSON.stringify(body), signal });
  const text = await answer.json();
  if (!answer.ok) throw new Error(text.detail ?? answer.statusText);
  return text;
}

async function refresh() {
  try {
    drawMap(await ask("/api/regions"));
  } catch {
    // The feed's state says that the node is gone.
  }
}

function pools({ pools }) {
  $("pools").tBodies[0].replaceChildren(...Object.entries(pools).map(([name, pool]) => {
    const row = document.createElement("tr");
    for (const text of [name, `${(100 * pool.hit_rate).toFixed(1)} %`, bytes(pool.bytes_held)]) {
      row.insertCell().textContent = text;
    }
    return row;
  }));
}

function drawMap({ regions, region_size: size, segments }) {
  const canvas = $("map");
  const context = canvas.getContext("2d");
  const style = getComputedStyle(document.documentElement);
  const color = (name) => style.getPropertyValue(name).trim();
  const colors = { small_new: color("--a"), small_kept: color("--b"), large_new: color("--d"), large_kept: color("--c") };
  const columns = Math.ceil(Math.sqrt(regions * 8));
  const side = canvas.width / columns;
  canvas.height = Math.ceil(regions / columns) * side;
  const cell = (region, fill, alpha) => {
    context.globalAlpha = alpha;
    context.fillStyle = fill;
    context.fillRect((region % columns) * side, Math.floor(region / columns) * side, Math.max(side - 1, 1), Math.max(side - 1, 1));
  };
  for (let region = 0; region < regions; region += 1) cell(region, color("--line"), 0.6);
  for (const segment of segments) {
    const full = Math.min(1, segment.live_bytes / (segment.regions * size));
    for (let n = 0; n < segment.regions; n += 1) cell(segment.first + n, colors[segment.kind], 0.25 + 0.75 * full);
  }
  context.globalAlpha = 1;
}

async function loadConfig() {
  const config = await ask("/api/config");
  $("mmap_threshold").value = config.mmap_threshold;
  $("enable_sendfile").checked = config.enable_sendfile;
  $("adaptive").checked = config.adaptive;
}

$("purge-scope").onchange = () => {
  const all = $("purge-scope").value === "all";
  $("purge-value").disabled = all;
  $("purge-value").required = !all;
};

$("purge").onsubmit = async (event) => {
  event.preventDefault();
  const scope = $("purge-scope").value;
  const what = scope === "all" ? { all: true } : { [scope]: $("purge-value").value };
  if (scope === "all" && !confirm(`Purge every object of this ${members.alone() ? "node" : "cluster"}?`)) return;
  try {
    const { purged, complete } = await ask("/api/purge", "POST", what);
    $("purge-said").textContent = `${number(purged)}${complete === false ? " or more" : ""} purged`;
  } catch (error) {
    $("purge-said").textContent = error.message;
  }
};

$("config").onsubmit = async (event) => {
  event.preventDefault();
  const change = {
    mmap_threshold: Number($("mmap_threshold").value),
    enable_sendfile: $("enable_sendfile").checked,
    adaptive: $("adaptive").checked,
  };
  try {
    await ask("/api/config", "PATCH", change);
    await loadConfig();
    $("config-said").textContent = "in force";
  } catch (error) {
    $("config-said").textContent = error.message;
  }
};

// The node explains a refused WebSocket only to a request without an upgrade. If nothing else is wrong, that request gets 426.
async function sayWhy() {
  const answer = await fetch("/events", { headers: headers() }).catch(() => null);
  const why = answer && answer.status !== 426 ? await answer.json().catch(() => null) : null;
  if (why?.detail && $("state").dataset.state === "lost") $("state").textContent = why.detail;
}

const members = new Members(ask);
const figures = new Figures(ask, pools);

function listen() {
  feed?.close();
  feed = new Feed("/events", {
    token: $("token").value,
    onEvent: (event) => (event.kind === "stats" ? show(event) : list(event)),
    onState: (state) => {
      $("state").dataset.state = state;
      $("state").textContent = { open: "live", lost: "the node does not answer", connecting: "connecting" }[state];
      if (state === "lost") {
        document.body.classList.add("old");
        sayWhy();
      }
      if (state === "open") {
        loadConfig().catch(() => {});
        refresh();
        figures.start();
        members.start();
      }
    },
  });
}

$("token").value = sessionStorage.getItem("token") ?? "";
$("token").onchange = () => {
  sessionStorage.setItem("token", $("token").value);
  listen();
};
setInterval(refresh, 5000);
listen();
