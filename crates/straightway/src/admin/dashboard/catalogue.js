// The list of stored names, to search, filter and sort. The node groups the versions, so no name is split between two pages.
import { aim, go, here, link } from "./address.js";
import { ask, missingFrom, withQuery } from "./api.js";
import { $, badge, button, choose, element, row, say, update } from "./dom.js";
import { ago, bytes, count, number, shortened } from "./format.js";
import { title } from "./names.js";

const PAGE = 25;
const TYPING_MS = 250;

let typing = null;

const pageIn = ({ page }) => (/^[1-9]\d{0,6}$/.test(page) ? Number(page) : 1);
const orderIn = ({ sort }) => ([...$("artifacts-sort").options].some(({ value }) => value === sort) ? sort : "");

function showKinds(kinds, chosen) {
  const found = Object.entries(kinds).filter(([, total]) => total);
  const totals = new Map([["", found.reduce((sum, [, total]) => sum + total, 0)], ...found]);
  if (!totals.has(chosen)) totals.set(chosen, 0);
  const group = $("artifacts-kinds");
  const focused = group.querySelector(":focus")?.value;
  const buttons = [...totals].map(([kind, total]) => Object.assign(button(`${kind || "All"} (${number(total)})`, "", () => refine({ kind })), { value: kind }));
  choose({ children: buttons }, chosen);
  update(group, buttons);
  [...group.children].find(({ value }) => value === focused)?.focus({ preventScroll: true });
  group.hidden = totals.size === 1;
}

function showOwnFilter(total, isChosen) {
  $("artifacts-own").checked = isChosen;
  say($("artifacts-own-sum"), `(${number(total)})`);
  $("artifacts-own").parentElement.hidden = !total && !isChosen;
}

function cells(summary) {
  const more = summary.labels.length ? summary.versions - summary.labels.length : 0;
  const labels = summary.labels.map((label) => element("code", "tag", shortened(label, "")));
  const states = [[summary.denied, "denied", "failing"], [summary.withdrawn, "withdrawn", "degraded"], [summary.lost, "lost", "failing"], [summary.incomplete - summary.lost, "incomplete", "degraded"], [summary.short_of_replicas, "short of replicas", "degraded"], [summary.kept, "kept", "ok"]];
  const badges = states.filter(([many]) => many > 0).map(([many, text, state]) => badge(summary.versions > 1 ? `${number(many)} ${text}` : text, state));
  return [
    [link(title(summary.name), "artifacts", { name: summary.name }), ...(summary.own ? [" ", badge("own")] : [])],
    element("span", "tags", ...labels, ...(more ? [element("span", "note", `and ${number(more)} more`)] : [])),
    element("span", "tags", ...(badges.length ? badges : [badge("cached")])),
    bytes(summary.stored_bytes),
    summary.last_pulled_ms ? ago(summary.last_pulled_ms) : "",
  ];
}

function showPages(total, params) {
  const page = pageIn(params);
  const turn = (text, to) => link(text, "artifacts", { ...params, page: to > 1 ? to : "" });
  const range = element("span", "note", `${number((page - 1) * PAGE + 1)} to ${number(Math.min(page * PAGE, total))} of ${number(total)}`);
  update($("artifacts-pages"), total > PAGE ? [range, page > 1 && turn("Previous", page - 1), page * PAGE < total && turn("Next", page + 1)].filter(Boolean) : []);
}

function show(list, params) {
  const { kind = "", own, search } = params;
  const missing = missingFrom(list);
  const isEmpty = !list.total && !kind && !own && !search && !missing;
  $("begin").hidden = !isEmpty;
  $("artifacts-card").hidden = isEmpty;
  showKinds(list.kinds, kind);
  showOwnFilter(list.own, Boolean(own));
  update($("artifacts").tBodies[0], list.names.map((summary) => row($("artifacts"), cells(summary))));
  showPages(list.total, params);
  say($("artifacts-sum"), list.total ? `${count(list.total, "name")}, ${count(list.versions, "version")}` : "");
  const ofKind = `${own ? " of your own" : ""}${kind && " of this kind"}`;
  const empty = search ? `No stored name${ofKind} contains this.` : `Nothing${ofKind} is stored yet.`;
  say($("artifacts-said"), missing || (list.total ? "" : empty), missing ? "degraded" : undefined);
}

// Changes some parameters of the list, and applies the text that has been typed so far.
function refine(changes, options) {
  go("artifacts", { ...here().params, search: $("artifacts-text").value.trim(), page: "", ...changes }, {}, options);
}

const search = () => refine({}, { replaces: true });

$("artifacts-own").onchange = () => refine({ own: $("artifacts-own").checked ? "true" : "" });
$("artifacts-sort").onchange = () => refine({ sort: $("artifacts-sort").value });
$("artifacts-text").oninput = () => {
  clearTimeout(typing);
  typing = setTimeout(search, TYPING_MS);
};
$("artifacts-search").onsubmit = (event) => {
  event.preventDefault();
  search();
};

export const catalogue = {
  enter(params) {
    const { search: typed = "" } = params;
    if ($("artifacts-text").value.trim() !== typed) $("artifacts-text").value = typed;
    $("artifacts-sort").value = orderIn(params);
    aim($("artifact-back"), "artifacts", params);
    say($("artifacts-said"), "Reading the names…");
  },
  async load(params, signal) {
    const offset = (pageIn(params) - 1) * PAGE;
    const list = await ask(withQuery("/api/catalogue", { kind: params.kind, own: Boolean(params.own), search: params.search, sort: orderIn(params), offset, limit: PAGE }), { signal });
    // The names of this page have been removed.
    if (offset && !list.names.length) refine({ page: Math.ceil(list.total / PAGE) }, { replaces: true });
    else show(list, params);
  },
  leave() {
    clearTimeout(typing);
  },
};
