// The parts of the names of artifacts, such as `docker:team/app:3` and `npm:@acme/app@1.0.0`.
import { breakable, element } from "./dom.js";

export function partsOf(name) {
  const [, kind = "", rest] = name.match(/^(?:([^:]*):)?(.*)$/s);
  const [, repository = rest, version] = rest.match(kind === "docker" ? /^([^@]+?)[:@]([^/]*)$/s : /^(.[^@]*)@(.*)$/s) ?? [];
  return { kind, repository, version };
}

// The name that selects all versions.
export function withoutVersion(name) {
  const { kind, repository } = partsOf(name);
  return `${kind}:${repository}`;
}

// An image has a row for each of its tags, so its digest may stand for several rows.
export const isTagged = ({ name, pointers }) => pointers.some((tag) => name.endsWith(`:${tag}`));

// The name that selects this row.
export const nameOf = (artifact) => (isTagged(artifact) ? artifact.name : artifact.versioned_name);

// A name without its version, and with its kind in the background.
export function title(name) {
  const { kind, repository } = partsOf(name);
  return element("span", "title", element("span", "kind", kind && `${kind}:`), element("wbr"), element("b", "", ...breakable(repository)));
}
