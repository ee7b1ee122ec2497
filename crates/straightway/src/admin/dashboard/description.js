// What the publisher of a version has written about it.
import { ask, dataHost, token, tokenHint, withQuery } from "./api.js";
import { $, element, say, update } from "./dom.js";
import { number, sentence } from "./format.js";
import { nameOf } from "./names.js";

const MOST_KEYWORDS = 24;

// The node unpacks an archive for a description, so the page does not poll it.
let shownFor = null;

export function forgetDescription() {
  shownFor = null;
  show({});
}

export async function loadDescription(artifact, signal) {
  const wanted = JSON.stringify([artifact.versioned_name, artifact.route, artifact.stored_bytes, token()]);
  if (wanted === shownFor) return;
  try {
    show(await ask(withQuery("/api/catalogue/description", { name: nameOf(artifact), route: artifact.route, host: await dataHost() }), { signal }));
    shownFor = wanted;
  } catch (error) {
    if (!signal.aborted) show({ problem: sentence(error.message) });
  }
}

function show({ summary, keywords = [], dependencies = [], readme_html: html, readme_text: text, readme_cut: isCut, needs_token: needsToken, problem }) {
  say($("artifact-summary"), summary ?? "");
  update($("artifact-keywords"), keywords.slice(0, MOST_KEYWORDS).map((keyword) => element("span", "tag", keyword)));
  update($("artifact-dependencies"), dependencies.map((dependency) => element("li", "", element("code", "", dependency))));
  say($("artifact-dependencies-sum"), number(dependencies.length));
  $("artifact-dependencies-card").hidden = !dependencies.length;
  // The only HTML that the page takes. The node has cleaned it, and the page's policy forbids scripts and other sites besides.
  if (html) $("artifact-readme").innerHTML = html;
  else $("artifact-readme").replaceChildren(...(text ? [element("pre", "plain", text.replaceAll("\r", "").replaceAll("\t", "    "))] : []));
  const note = needsToken ? tokenHint("a token", "that may read this version") : problem ?? (isCut && "The rest is too long for this page.");
  $("artifact-readme-said").replaceChildren(...(note ? [note] : []));
  $("artifact-readme-card").hidden = !html && !text && !note;
}
