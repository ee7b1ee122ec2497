// Purges: the dialog that confirms one, and the form for a typed key, prefix or tag.
import { ask, resolve } from "./api.js";
import { $, element, say, tell } from "./dom.js";
import { count, number, sentence, withoutValues } from "./format.js";
import { keptWarning } from "./kept.js";

const QUESTIONS = { key: "Purge this object", prefix: "Purge all objects that begin with this", tag: "Purge all objects with this tag", all: "Purge everything" };

let listener = () => {};

export function onPurged(callback) {
  listener = callback;
}

const preview = (wanted) => keptWarning(wanted.map((what) => ask("/api/purge", { method: "POST", body: { ...what, dry_run: true } })));

// Asks, and then purges each of `names`. `scope` is "key", "prefix", "tag" or "all".
export async function confirmPurge(scope, names = []) {
  const wanted = scope === "all" ? [{ all: true }] : names.map((name) => ({ [scope]: name }));
  const warning = await preview(wanted);
  // A slow lookup must not change what an open dialog asks.
  if ($("confirm").open) return;
  const where = document.body.classList.contains("clustered") ? " in the whole cluster" : "";
  say($("confirm-h"), `${QUESTIONS[scope]}${where}?`);
  $("confirm-names").replaceChildren(...names.map((name) => element("li", "", element("code", "command", withoutValues(name)))));
  $("confirm-kept").replaceChildren(...warning);
  const hasBlobs = scope === "prefix" && names.some((name) => name.endsWith("#sha256:"));
  say($("confirm-said"), hasBlobs ? "This removes all blobs of this service, also those that have names." : "");
  $("confirm-hard").checked = true;
  $("confirm-form").onsubmit = (event) => {
    event.preventDefault();
    purge(wanted, $("confirm-soft").checked);
  };
  $("confirm").showModal();
}

// Throws if other artifacts are at stake than the dialog has named, because it may have been open for long.
async function lookAgain(wanted) {
  const asked = $("confirm-form").onsubmit;
  const agreed = $("confirm-kept").textContent;
  const warning = element("div", "", ...(await preview(wanted)));
  if (!warning.querySelector("li") || warning.textContent === agreed) return;
  if ($("confirm-form").onsubmit === asked) $("confirm-kept").replaceChildren(...warning.children);
  throw new Error("nothing was purged, because the kept artifacts have changed; check them and purge again");
}

async function purge(wanted, soft) {
  $("confirm-yes").disabled = true;
  let [purged, isComplete] = [0, true];
  let kept = 0;
  let spared = 0;
  try {
    if (!soft) await lookAgain(wanted);
    for (const what of wanted) {
      const answer = await ask("/api/purge", { method: "POST", body: soft ? { ...what, soft } : what });
      purged += answer.purged;
      kept += answer.kept_total ?? 0;
      spared += answer.spared_total ?? 0;
      isComplete &&= answer.complete !== false;
    }
    $("confirm").close();
    tell(`${number(purged)}${isComplete ? "" : " or more"} ${soft ? "marked as stale" : "purged"}${kept ? `, with files of ${count(kept, "kept artifact")}` : ""}${spared ? `; ${count(spared, "own version")} spared` : ""}`);
    listener();
  } catch (error) {
    // The dialog may have been closed while the node worked.
    if ($("confirm").open) say($("confirm-said"), sentence(error.message), "failing");
    else tell(sentence(error.message));
  }
  $("confirm-yes").disabled = false;
}

$("confirm-no").onclick = () => $("confirm").close();

$("purge-scope").onchange = () => {
  $("purge-value").disabled = $("purge-scope").value === "all";
};

$("purge").onsubmit = async (event) => {
  event.preventDefault();
  const [scope, typed] = [$("purge-scope").value, $("purge-value").value];
  if (scope === "all") return confirmPurge(scope);
  if (scope !== "tag" && /=(REDACTED|…)(&|$)|\/\/REDACTED@|\/t\/REDACTED|\\u\{/.test(typed)) return tell("A value in this URL is hidden. Enter the whole URL.");
  try {
    const behindRoutes = scope === "tag" ? [] : await resolve(scope, typed);
    confirmPurge(scope, [...new Set([...behindRoutes, typed])]);
  } catch (error) {
    tell(sentence(error.message));
  }
};
