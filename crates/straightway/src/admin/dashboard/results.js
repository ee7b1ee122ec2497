// How requests behind routes were answered, and the ratios that follow from it.
import { badge } from "./dom.js";

export const CACHED = ["hit", "stale", "revalidated"];
export const FETCHED = ["miss", "joined", "bypass"];
export const RESULTS = [...CACHED, ...FETCHED, "failed"];

export const sum = (figures, names = Object.keys(figures)) => names.reduce((total, name) => total + (figures[name] ?? 0), 0);

// A percentage, or null if there is nothing to divide.
export const share = (part, all) => (all > 0 ? (100 * part) / all : null);

export const hitRatio = (requests) => share(sum(requests, CACHED), sum(requests, RESULTS));

const STATES = { hit: "ok", revalidated: "ok", stale: "degraded", failed: "failing" };
export const resultBadge = (result) => badge(result, STATES[result]);
