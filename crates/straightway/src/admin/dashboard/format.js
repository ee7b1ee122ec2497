// Numbers, keys and messages as people read them.
const UNITS = ["B", "KiB", "MiB", "GiB", "TiB", "PiB"];

export function bytes(n) {
  let unit = 0;
  while (n >= 1024 && unit < UNITS.length - 1) {
    n /= 1024;
    unit += 1;
  }
  return `${n.toFixed(unit === 0 || n >= 100 || Number.isInteger(n) ? 0 : 1)} ${UNITS[unit]}`;
}

const whole = new Intl.NumberFormat("en", { maximumFractionDigits: 0 });
const short = new Intl.NumberFormat("en", { notation: "compact", maximumSignificantDigits: 3 });

// Up to a million as it is, longer numbers with three digits.
export const number = (n) => (n < 1e6 ? whole : short).format(n);

// A rate per second. Rates below ten have one decimal, so that one event in five seconds does not show as 0.
export const rate = (n) => (n > 0 && n < 10 ? String(Number(n.toFixed(1)) || "< 0.1") : number(n));

export function micros(n) {
  if (n >= 1e6) return `${Number((n / 1e6).toPrecision(2))} s`;
  return n >= 1000 ? `${Number((n / 1000).toPrecision(2))} ms` : `${Math.round(n)} µs`;
}

// A percentage. It is never rounded to 100 or to 0.
export function percent(n) {
  if (n > 0 && n < 0.1) return "< 0.1 %";
  if (n < 100 && n > 99.9) return "> 99.9 %";
  return `${Number(n.toFixed(1))} %`;
}

export function duration(ms) {
  const s = Math.floor(ms / 1000);
  if (s < 60) return `${s} s`;
  if (s < 3600) return `${Math.floor(s / 60)} min`;
  if (s < 86_400) return `${Math.floor(s / 3600)} h ${Math.floor((s % 3600) / 60)} min`;
  if (s >= 730 * 86_400) return `${Math.round(s / 86_400 / 365)} years`;
  return `${Math.floor(s / 86_400)} d ${Math.floor((s % 86_400) / 3600)} h`;
}

// A mirror gives files that never change a lifetime of ten years.
export const NEVER_MS = 5 * 365 * 86_400_000;

export const ago = (ms) => `${duration(Math.max(0, Date.now() - ms))} ago`;

// Cuts commits and digests to twelve digits. `mark` stands for the rest.
export const shortened = (text, mark = "…") => text.replace(/(?<=^|[/@:])([0-9a-f]{12})[0-9a-f]{28,}(?=$|[/?#])/g, `$1${mark}`);

// Times of day have 24 hours in every view.
export const clock = new Intl.DateTimeFormat("en-GB", { timeStyle: "medium" });
export const minuteClock = new Intl.DateTimeFormat("en-GB", { timeStyle: "short" });

const calendar = new Intl.DateTimeFormat("en-GB", { dateStyle: "medium", timeStyle: "short" });
// A hold may end after the last day that a browser knows.
const LAST_MS = 8.64e15;
export const date = (ms) => calendar.format(Math.min(ms, LAST_MS));

// As in the node's logs: after the word conda, or before one of conda's folders and files.
const CONDA_TOKEN = /(?<=conda[^?]*)\/t\/[^/?]+|\/t\/[^/?]+(?=(\/[^?]*)?(\/(noarch|linux-64|linux-aarch64|osx-64|osx-arm64|win-64)\/|\/repodata|\/channeldata|\.conda))/;

// A key for the screen. Any value in a query may be a signature or a token.
export const withoutValues = (key) => key.replace(CONDA_TOKEN, "/t/REDACTED").replace(/\?.*/s, (query) => query.replace(/=[^&]*/g, "=…"));

export const count = (n, noun) => `${number(n)} ${noun}${n === 1 ? "" : "s"}`;

// The node's messages begin in lower case and have no full stop. URLs and flags keep their case.
export const sentence = (text) => text.replace(/^[a-z]+(?= )/, (word) => word[0].toUpperCase() + word.slice(1)).replace(/[^.?!]$/, "$&.");
