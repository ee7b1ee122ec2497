// The URL of each view: `#/objects?prefix=a/`. Back, forward and reload lead to the same view.
//
// A place is a view, its parameters, and its secrets. Secrets are parameters that must not be shown or passed on in a link, such as a
// key with a signature. They are kept in the tab's history, outside of the URL.
import { element } from "./dom.js";

let listener = () => {};

export function here() {
  const [, view, query] = location.hash.match(/^#\/(\w*)\??(.*)$/s) ?? [];
  return { view, params: Object.fromEntries(new URLSearchParams(query)), secrets: history.state ?? {} };
}

// Calls `show` with the current place, now and whenever it changes.
export function follow(show) {
  listener = () => show(here());
  addEventListener("popstate", listener);
  listener();
}

// `replaces`: going back skips the present place.
export function go(view, params = {}, secrets = {}, { replaces = false } = {}) {
  const url = address(view, params);
  const isSame = url === location.hash && JSON.stringify(secrets) === JSON.stringify(here().secrets);
  if (replaces || isSame) history.replaceState(secrets, "", url);
  else history.pushState(secrets, "", url);
  listener();
}

// Makes a link lead to a place.
export function aim(anchor, view, params = {}, secrets = {}) {
  anchor.href = address(view, params);
  anchor.onclick = (event) => {
    if (event.ctrlKey || event.metaKey || event.shiftKey) return;
    event.preventDefault();
    go(view, params, secrets);
    scrollTo(0, 0);
  };
  return anchor;
}

export const link = (content, ...place) => aim(element("a", "", content), ...place);

function address(view, params) {
  const query = new URLSearchParams(Object.entries(params).filter(([, value]) => value));
  const readable = String(query).replaceAll("%2F", "/").replaceAll("%3A", ":");
  return `#/${view}${readable && `?${readable}`}`;
}
