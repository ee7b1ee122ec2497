// The members of the cluster: the leader, the progress of each member, and actions on them. Rows are changed in place, so that a
// button keeps the focus.
import { ask } from "./api.js";
import { $, button, row, say } from "./dom.js";
import { micros, sentence } from "./format.js";
import { Poll } from "./poll.js";

// Browsers and proxies give up on an answer after this time at the earliest.
const PATIENCE_MS = 55000;

const rows = new Map(); // by member
const poll = new Poll(1000, async (signal) => show(await ask("/api/cluster", { signal })));

const number = (n) => n?.toLocaleString("en") ?? "–";

function show(status) {
  const { members, leader, node } = status;
  $("cluster").hidden = members.length === 0;
  $("cluster-none").hidden = members.length > 0;
  if (members.length === 0) return;
  const leads = members.find((member) => member.id === leader);
  say($("cluster-leader"), leads ? `${leads.name} (${leader})` : "none", leads?.healthy ? "ok" : "failing");
  say($("cluster-term"), number(status.term));
  say($("cluster-index"), `${number(status.commit_index)} · ${number(status.applied_index)}`);
  const { held, remaining_ms: left } = status.lease;
  say($("cluster-lease"), held ? `${(left / 1000).toFixed(1)} s` : "none", held ? "ok" : "failing");
  say($("cluster-objects"), number(status.objects));
  for (const [id, { line }] of rows) {
    if (members.some((member) => member.id === id)) continue;
    line.remove();
    rows.delete(id);
  }
  for (const member of members) showMember(member, member.id === node);
}

function showMember({ id, name, role, healthy, rtt_us: rtt, lag, http }, isThis) {
  if (!rows.has(id)) rows.set(id, addRow(id));
  const { line: { cells }, vote, lead } = rows.get(id);
  say(cells[0], `${id} ${name}${isThis ? " (this node)" : ""}`);
  say(cells[1], role);
  say(cells[2], healthy ? "answers" : "no answer", healthy ? "ok" : "failing");
  say(cells[3], healthy && !isThis && rtt ? micros(rtt) : "–");
  say(cells[4], number(lag));
  say(cells[5], http);
  // A member that does not answer can neither lead nor vote.
  vote.hidden = !healthy || role !== "learner";
  lead.hidden = !healthy || role !== "follower";
}

function addRow(id) {
  const offer = (text, className, what, question) => {
    const made = button(text, className, () => act(what, id, question));
    made.setAttribute("aria-label", `${text}: member ${id}`);
    return made;
  };
  const vote = offer("Let vote", "", "add");
  const lead = offer("Make leader", "", "transfer", `Hand leadership to member ${id}?`);
  const remove = offer("Remove", "risky", "remove", `Remove member ${id} permanently? It can only join again as a new member, with an empty data folder.`);
  const line = row($("members"), ["", "", "", "", "", "", [vote, lead, remove]]);
  line.dataset.id = id;
  $("members").tBodies[0].append(line);
  return { line, vote, lead };
}

// A removal can take hours. A new request continues with the files that are still to be copied.
async function change(what, id) {
  for (;;) {
    const began = performance.now();
    try {
      return await ask(`/api/cluster/${what}`, { method: "POST", body: { id } });
    } catch (error) {
      const hasTimedOut = (error.status ?? 504) === 504 && performance.now() - began > PATIENCE_MS;
      if (what !== "remove" || !hasTimedOut) throw error;
    }
  }
}

async function act(what, id, question) {
  if (question && !confirm(question)) return;
  say($("cluster-said"), what === "remove" ? `The voters first copy any kept files of member ${id}. Do not stop it or close this page…` : "In progress…");
  try {
    show(await change(what, id));
    say($("cluster-said"), "Done.");
  } catch (error) {
    say($("cluster-said"), sentence(error.message), "failing");
  }
}

$("ticket").onclick = async () => {
  if (!confirm("Issue a ticket? For 15 minutes, anyone who has it can add a node to the cluster.")) return;
  try {
    const { ticket, expires_ms: end } = await ask("/api/cluster/ticket", { method: "POST", body: {} });
    $("ticket-text").hidden = false;
    $("ticket-text").value = `straightway serve --join ${ticket}`;
    $("ticket-text").select();
    say($("cluster-said"), `Valid until ${new Date(end).toLocaleTimeString()}.`);
  } catch (error) {
    say($("cluster-said"), sentence(error.message), "failing");
  }
};

export const cluster = { enter: () => poll.start(), leave: () => poll.stop() };
