// The view with the settings of `straightway env`, for machines without the program. The node writes TOKEN in place of a token.
import { ask, dataHost, withQuery } from "./api.js";
import { copy } from "./connect.js";
import { $, breakable, button, element, say, update } from "./dom.js";
import { sentence } from "./format.js";

function step(title, note, lines) {
  const text = lines.join("\n");
  const code = element("code", "command", ...breakable(text));
  const copier = button("Copy", "", () => copy(code, text));
  copier.setAttribute("aria-label", `Copy: ${title}`);
  return element("section", "card", element("div", "head", element("h2", "", title), copier), element("p", "note", note), code);
}

function steps({ mirrors, script, trust, logins }) {
  const isPrivate = mirrors.some((mirror) => mirror.needs_token);
  const npmLogins = mirrors.filter(({ kind, needs_token: needsToken }) => kind === "npm" && needsToken).map(({ url }) => `npm login --auth-type=legacy --registry ${url}/`);
  const shell = `Add these lines to ~/.zshrc or ~/.bashrc${isPrivate ? ", with your token in place of TOKEN" : ""}. The comments are for clients that read no variables.`;
  return [
    script.length && step("Settings for your shell", shell, script),
    ...logins.map(({ clients, file, line }) => step(`Login for ${clients}`, `Add this line to ${file}, with your token in place of TOKEN.`, [line])),
    npmLogins.length && step("Or let npm write that line", "Give any user name, and your token as the password.", npmLogins),
    trust.length && step("If your machine does not trust the node's certificate", "Ask the operator for the certificate of its authority, and add these lines with the path of that file.", trust),
  ].filter(Boolean);
}

export const setup = {
  async enter() {
    try {
      const settings = await ask(withQuery("/api/catalogue/setup", { host: await dataHost() }));
      update($("setup-steps"), steps(settings));
      say($("setup-said"), settings.mirrors.length ? "" : "There is no mirror that you may read.");
    } catch (error) {
      say($("setup-said"), sentence(error.message), "failing");
    }
  },
  leave() {},
};
