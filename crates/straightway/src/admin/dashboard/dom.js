// Builds the parts of the page. Strings become text nodes, so keys and URLs are never read as HTML.
export const $ = (id) => document.getElementById(id);

// Control and direction characters could make one URL look like another. Line feeds stay, because settings span lines.
const CONTROLS = /[\0-\x09\x0b-\x1f\x7f-\x9f\u061c\u200e\u200f\u2028-\u202e\u2066-\u2069]/g;
export const harmless = (text) => text.replace(CONTROLS, (control) => `\\u{${control.charCodeAt(0).toString(16)}}`);

export function element(tag, className = "", ...children) {
  const made = document.createElement(tag);
  if (className) made.className = className;
  made.append(...children.map((child) => (typeof child === "string" ? harmless(child) : child)));
  return made;
}

// The pieces of a URL or a name, so that a line breaks after a slash rather than inside a word.
export const breakable = (text) => harmless(text).split(/(?<=[/?&=])(?!\/)/).flatMap((piece, at) => (at ? [element("wbr"), piece] : [piece]));

// Gives an element the colour of a state: "ok", "degraded" or "failing".
export function toned(state, made) {
  if (state) made.dataset.state = state;
  else delete made.dataset.state;
  return made;
}

export const badge = (text, state) => toned(state, element("span", "badge", text));

// A bar that is filled to a percentage.
export function meter(percentage) {
  const made = element("span", "meter");
  made.style.setProperty("--part", `${Math.round(percentage)}%`);
  return made;
}

export function button(text, className, onclick) {
  return Object.assign(element("button", className, text), { onclick });
}

// Unchanged text is not read out again, and stays selected.
export function say(place, text, state = undefined) {
  const shown = typeof text === "string" ? harmless(text) : text;
  if (place.textContent !== shown) place.textContent = shown;
  toned(state, place);
}

const NOTICE_MS = 6000;
let notice = null;

// Shows a short message over the page for a while.
export function tell(text) {
  say($("notice"), text);
  clearTimeout(notice);
  notice = setTimeout(() => say($("notice"), ""), NOTICE_MS);
}

// A row for a table. A cell is a string, a node, or a list of them. It takes the alignment of its column. Numbers also take the
// column's title, which narrow screens show beside them.
export function row(table, cells) {
  const titles = table.tHead.rows[0].cells;
  return element("tr", "", ...cells.map((content, column) => {
    const { className, textContent, childElementCount } = titles[column];
    const cell = element("td", className, ...[content].flat());
    if (className === "n" && childElementCount === 0) cell.dataset.label = textContent;
    return cell;
  }));
}

// Replaces only the children that differ, so that polling takes away neither the focus nor a selection. Elements that look the same
// must do the same.
export function update(parent, children) {
  const focused = parent.contains(document.activeElement) ? document.activeElement : null;
  while (parent.children.length > children.length) parent.lastElementChild.remove();
  children.forEach((child, at) => {
    const old = parent.children[at];
    if (!old) parent.append(child);
    else if (old.isEqualNode(child)) return;
    else if (child.tagName === "TR" && old.className === child.className) update(old, [...child.children]);
    else old.replaceWith(child);
  });
  if (focused?.isConnected === false) {
    [...parent.querySelectorAll("a")].find((link) => link.href === focused.href)?.focus({ preventScroll: true });
  }
}

// Marks the button with this value as chosen, or else the one with the default. Returns that button.
export function choose(group, value, byDefault) {
  const buttons = [...group.children];
  const chosen = buttons.find((button) => button.value === value) ?? buttons.find((button) => button.value === byDefault);
  for (const button of buttons) button.setAttribute("aria-pressed", button === chosen);
  return chosen;
}
