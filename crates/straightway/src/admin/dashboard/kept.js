// The kept artifacts that a purge or a removal takes, which its dialog names first.
import { element, toned } from "./dom.js";
import { count, number, sentence, shortened } from "./format.js";

const TAG_WARNINGS = { goes_back: "goes back", leaves_local: "leaves a version that this site made", leads_nowhere: "leads nowhere" };

// A sentence for each tag that a command moves or removes.
export function tagSentences({ tag_changes: changes = [] }) {
  return changes.map(({ name, tag, to, warnings }) => {
    const effects = [to ? `moves to ${shortened(to)}` : "is removed", ...warnings.map((warning) => TAG_WARNINGS[warning])];
    return `The tag ${tag} of ${name} ${effects.join(", and ")}.`;
  });
}

// The content of the warning. `previews` are requests with `dry_run`.
export async function keptWarning(previews, isOwn = false) {
  const warning = (text) => toned("failing", element("p", "", text));
  try {
    const answers = await Promise.all(previews);
    const names = [...new Set(answers.flatMap(({ kept = [] }) => kept))];
    const more = Math.max(0, ...answers.map(({ kept = [], kept_total: total = 0 }) => total - kept.length));
    const tags = [...new Set(answers.flatMap(tagSentences))].map((text) => element("li", "", text));
    if (!names.length) return tags.length ? [element("ul", "", ...tags)] : [];
    const items = names.map((name) => element("li", "", element("code", "", shortened(name))));
    if (more) items.push(element("li", "", `and ${number(more)} more`));
    return [warning(`This takes ${count(names.length + more, "kept artifact")}, which ${isOwn ? "no service has" : "the service may no longer have"}:`), element("ul", "", ...items, ...tags)];
  } catch (error) {
    const isRefused = [401, 403].includes(error.status);
    return [warning(sentence(isRefused ? error.message : `this may take kept artifacts, but the node cannot name them: ${error.message}`))];
  }
}
