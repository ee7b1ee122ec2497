// The setting that makes a client use each mirror, as the node prints it at its start.
import { ask, dataUrl, withQuery } from "./api.js";
import { breakable, button, element, tell, update } from "./dom.js";

let askedFor = null;
let suggestedUrl = null;

// The address for clients, with a slash at its end.
export const publicUrl = (stats) => (suggestedUrl ? `${suggestedUrl}/` : dataUrl(stats).href);

// Asks again only if the node's address, certificate or routes have changed.
export async function showMirrors(stats) {
  const { host } = dataUrl(stats);
  const wanted = JSON.stringify([host, stats.tls, Object.entries(stats.routes.by_route).map(([name, { kind, origins }]) => [name, kind, origins])]);
  if (wanted === askedFor) return;
  askedFor = wanted;
  const answer = await ask(withQuery("/api/mirrors", { host })).catch(() => null);
  suggestedUrl = answer?.url;
  if (!answer) askedFor = null;
  else for (const list of document.querySelectorAll(".mirrors")) update(list, answer.mirrors.map(item));
}

function item({ kind, origin, setting, login }) {
  const title = element("p", "", element("b", "", kind), element("span", "note when-online", ` mirror of ${origin}`));
  const forToken = login ? [element("p", "note", "with a token"), ...copyable(login, `login for ${kind}`)] : [];
  return element("li", "copyable", title, ...copyable(setting, `setting for ${kind}`), ...forToken);
}

// A line, and the button that copies it.
export function copyable(setting, name) {
  // Words that say where a setting belongs are not copied with it.
  const [, before = "", text, after = ""] = setting.match(/^((?:in|at) [^:]+: )?(.*?)( in place of .*)?$/s);
  const copied = element("span", "", ...breakable(text));
  const line = element("code", "command", element("span", "kind", before), copied, element("span", "kind", after));
  const copier = button("Copy", "", () => copy(copied, text));
  copier.setAttribute("aria-label", `Copy the ${name}`);
  return [line, copier];
}

// Pages that are served by plain HTTP from another machine have no `navigator.clipboard`.
export async function copy(line, text) {
  getSelection().selectAllChildren(line);
  const isCopied = await navigator.clipboard?.writeText(text).then(() => true, () => false) || document.execCommand("copy");
  tell(isCopied ? "Copied." : "The line is selected. Copy it with the keyboard.");
}
