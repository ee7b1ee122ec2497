// What can be done with a model or an image: warm, keep, release and remove it. The node warms by itself, and this page shows its jobs.
import { go, here } from "./address.js";
import { ask, missingFrom, withQuery } from "./api.js";
import { $, badge, breakable, button, element, meter, row, say, tell, update } from "./dom.js";
import { bytes, count, sentence, shortened } from "./format.js";
import { keptWarning, tagSentences } from "./kept.js";
import { isTagged, nameOf, withoutVersion } from "./names.js";
import { Poll } from "./poll.js";
import { share } from "./results.js";

const PAUSE_MS = 1000;
const ENDED_SHOWN = 3;

let listener = () => {};
let states = null; // of the jobs at the last look

// `callback` is called when the stored versions may have changed.
export function onChange(callback) {
  listener = callback;
}

export const watchJobs = new Poll(PAUSE_MS, async (signal) => {
  const { jobs } = await ask("/api/warm", { signal });
  let ended = 0;
  const shown = jobs.filter(({ state }) => state === "running" || (ended += 1) <= ENDED_SHOWN);
  const table = $("jobs");
  update(table.tBodies[0], shown.map((job) => row(table, jobCells(job))));
  $("jobs-card").hidden = !shown.length;
  for (const { id, state, error } of jobs) {
    if (state === "failed" && states?.get(id) === "running") tell(sentence(error?.split("\n")[0] ?? "warming has failed"));
  }
  if (states && jobs.some(({ id, state }) => states.get(id) !== state)) listener();
  states = new Map(jobs.map(({ id, state }) => [id, state]));
});

function jobCells(job) {
  const { names, state, bytes: whole, done_bytes: done, error, warnings = [] } = job;
  const errors = (error?.split("\n") ?? []).map((line) => sentence(line));
  const notes = [...errors, ...warnings.map((text) => `Warning: ${text}.`), ...tagSentences(job)].map((text) => element("p", "note", text));
  const progress = element("span", "filled", meter(share(done, whole) ?? 0), whole ? `${bytes(done)} of ${bytes(whole)}` : bytes(done));
  const outcome = { done: badge("done", "ok"), failed: badge("failed", "failing") }[state];
  return [[...breakable(names.map((name) => shortened(name)).join(", ")), ...notes], outcome ?? progress];
}

async function warm(names, keep) {
  const { id } = await ask("/api/warm", { method: "POST", body: keep ? { names, keep } : { names } });
  states?.set(id, "running");
  tell("The node has begun to warm it.");
  watchJobs.start();
}

// Clients mostly ask by a branch or a tag, so those are kept beside the version itself.
const namesOf = (artifact) => [artifact.versioned_name, ...(isTagged(artifact) ? [artifact.name] : artifact.pointers.map((pointer) => `${artifact.name}@${pointer}`))];

// The buttons for one version.
export function actions(artifact) {
  const action = (text, className, run) => {
    const made = button(text, className, async () => {
      try {
        await run(artifact);
      } catch (error) {
        tell(sentence(error.message));
      }
    });
    made.setAttribute("aria-label", `${text.replace("…", "")} ${nameOf(artifact)}`);
    return made;
  };
  const removal = action("Remove…", "risky", confirmRemoval);
  // Only layers of the image are stored, and they name no version.
  if (!artifact.revision) return element("span", "actions", removal);
  // No service has an own version, and its publisher's hold cannot be released.
  if (artifact.own && (artifact.kept || !artifact.complete)) return element("span", "actions", removal);
  const warming = artifact.complete || artifact.offline ? [] : [action("Warm", "", () => warm([artifact.versioned_name]))];
  const keeping = artifact.kept ? [action("Stop keeping…", "", confirmRelease)] : canKeep(artifact) ? [action("Keep…", "", confirmKeep)] : [];
  return element("span", "actions", ...warming, ...keeping, removal);
}

// The job that keeps a version requests all its files, so offline it fails unless they are stored. Even a complete package may lack
// some, such as the wheels of other platforms.
const canKeep = (artifact) => !artifact.offline || (artifact.complete && !artifact.omitted_files && /^(huggingface|docker):/.test(artifact.name));

function confirmKeep(artifact) {
  const sentences = [
    artifact.offline ? "The node does not evict it." : "The node fetches what is missing, and does not evict it.",
    artifact.omitted_files && "The files that were left out are fetched too.",
    artifact.name.startsWith("pypi:") && "That includes the wheels of this release for all platforms.",
    artifact.platforms.length && "Only the node's own platform is kept; the command warm can keep others.",
    !artifact.offline && artifact.pointers.length && "If its branch or tag has moved, the newer version is kept too.",
  ];
  confirm("Keep", artifact, sentences.filter(Boolean).join(" "), () => warm(namesOf(artifact), $("act-time").value));
}

function confirmRelease(artifact) {
  const risk = artifact.offline ? " Only an import brings it back then." : "";
  confirm("Stop keeping", artifact, `It stays in the cache, and may be evicted like everything else.${risk}`, async () => {
    const answer = await ask(withQuery("/api/keeps", { name: artifact.versioned_name }), { method: "DELETE" });
    tell(answer.keeps.length ? ["It is no longer kept.", ...tagSentences(answer)].join(" ") : "It has no keep of its own. Its files are kept under another name.");
  });
}

async function confirmRemoval(artifact) {
  const warning = await keptWarning([ask(withQuery("/api/artifacts", { name: nameOf(artifact), dry_run: true }), { method: "DELETE" })], artifact.own);
  const rest = artifact.offline ? "Only an import brings the rest back." : "The next pull fetches the rest again.";
  const text = artifact.own ? "Your team has published it, so this may be the only copy. Clients no longer get it, unless it is published again or restored from a backup." : `Files that other versions share stay. ${rest}`;
  confirm("Remove", artifact, text, async () => {
    const answer = await ask(withQuery("/api/artifacts", { name: nameOf(artifact) }), { method: "DELETE" });
    tell(missingFrom(answer) || `${count(answer.removed.length, "version")} removed.`);
    if (here().params.name) go("artifacts", { name: withoutVersion(artifact.name) }, {}, { replaces: true });
  }, warning);
}

function confirm(verb, artifact, text, run, warning = []) {
  // A slow lookup must not change what an open dialog asks.
  if ($("act").open) return;
  const where = document.body.classList.contains("clustered") ? " in the whole cluster" : "";
  say($("act-h"), `${verb} ${artifact.revision ? "this version" : "all versions"}${where}?`);
  say($("act-name"), nameOf(artifact));
  say($("act-text"), text);
  $("act-kept").replaceChildren(...warning);
  say($("act-said"), "");
  say($("act-yes"), verb);
  $("act-yes").classList.toggle("risky", verb === "Remove");
  $("act-for").hidden = verb !== "Keep";
  $("act-form").onsubmit = async (event) => {
    event.preventDefault();
    $("act-yes").disabled = true;
    try {
      await run();
      $("act").close();
      listener();
    } catch (error) {
      // The dialog may have been closed while the node worked.
      if ($("act").open) say($("act-said"), sentence(error.message), "failing");
      else tell(sentence(error.message));
    }
    $("act-yes").disabled = false;
  };
  $("act").showModal();
}

$("act-no").onclick = () => $("act").close();

$("warm").onsubmit = async (event) => {
  event.preventDefault();
  say($("warm-said"), "");
  try {
    await warm($("warm-names").value.split(/\s+/).filter(Boolean), $("warm-keep").value);
    $("warm-names").value = "";
  } catch (error) {
    say($("warm-said"), sentence(error.message), "failing");
  }
};
