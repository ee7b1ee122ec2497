// How the node works inside: the regions of its file, its memory, the ways on which bytes leave, its pools and their settings.
import { ask } from "./api.js";
import { $, element, row, say, update } from "./dom.js";
import { showEvents } from "./events.js";
import { bytes, percent, sentence } from "./format.js";
import { Poll } from "./poll.js";

const WAYS = [["writev_bytes", "a", "writev from the mapping"], ["sendfile_bytes", "d", "sendfile"], ["pread_bytes", "c", "pread (copied)"]];
const KINDS = { small_new: "--a", small_kept: "--b", large_new: "--d", large_kept: "--c" };

const regions = new Poll(5000, async (signal) => drawMap(await ask("/api/regions", { signal })));

function drawMap({ regions: all, region_size: size, segments }) {
  const canvas = $("map");
  const context = canvas.getContext("2d");
  const style = getComputedStyle(document.documentElement);
  const columns = Math.max(48, Math.ceil(Math.sqrt(all * 12)));
  const side = canvas.width / columns;
  canvas.height = Math.ceil(all / columns) * side;
  const paint = (first, many, color, alpha) => {
    context.globalAlpha = alpha;
    context.fillStyle = style.getPropertyValue(color).trim();
    for (let region = first; region < first + many; region += 1) {
      context.fillRect((region % columns) * side, Math.floor(region / columns) * side, Math.max(side - 1, 1), Math.max(side - 1, 1));
    }
  };
  paint(0, all, "--line", 0.6);
  for (const { first, regions: many, kind, live_bytes: live, region_size: regionSize = size } of segments) {
    paint(first, many, KINDS[kind], 0.25 + 0.75 * Math.min(1, live / (many * regionSize)));
  }
}

function showMemory({ setting, limit, resident, hit_bytes: hit, miss_bytes: missed }) {
  const lowered = bytes(limit) === bytes(setting) ? "" : ` (${bytes(setting)} are allowed)`;
  say($("memory-used"), setting ? `${bytes(resident)} of ${bytes(limit)} in use${lowered}` : "None. They pass through the page cache.");
  say($("memory-share"), hit + missed ? `${percent(100 * hit / (hit + missed))} of ${bytes(hit + missed)} came from memory, not from the disk` : "");
}

function showWays(sent) {
  const total = WAYS.reduce((sum, [name]) => sum + sent[name], 0);
  update($("ways"), WAYS.map(([name, color]) => {
    const part = element("div", color);
    part.style.flexGrow = total ? sent[name] / total : 0;
    return part;
  }));
  update($("ways-legend"), WAYS.map(([name, color, title]) => element("span", "", element("i", color), `${title} ${bytes(sent[name])}`)));
  const copied = sent.bytes_served ? sent.bytes_copied / sent.bytes_served : 0;
  say($("copied"), copied.toFixed(copied < 0.1 ? 4 : 2));
}

async function loadSettings() {
  const config = await ask("/api/config");
  $("mmap_threshold").value = config.mmap_threshold;
  $("enable_sendfile").checked = config.enable_sendfile;
  $("adaptive").checked = config.adaptive;
}

$("config").onsubmit = async (event) => {
  event.preventDefault();
  const body = {
    mmap_threshold: Number($("mmap_threshold").value),
    enable_sendfile: $("enable_sendfile").checked,
    adaptive: $("adaptive").checked,
  };
  try {
    await ask("/api/config", { method: "PATCH", body });
    await loadSettings();
    say($("config-said"), "in force");
  } catch (error) {
    say($("config-said"), sentence(error.message), "failing");
  }
};

export const internals = {
  enter() {
    regions.start();
    showEvents(true);
    // The verdict says if the node does not answer.
    loadSettings().catch(() => {});
  },
  leave() {
    regions.stop();
    showEvents(false);
  },
  onStats({ memory, pools, zero_copy: sent }) {
    showMemory(memory);
    showWays(sent);
    const table = $("pools");
    update(table.tBodies[0], Object.entries(pools).map(([name, pool]) => row(table, [name, percent(100 * pool.hit_rate), bytes(pool.bytes_held)])));
  },
};
