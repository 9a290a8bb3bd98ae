// Builds and updates elements. A string always becomes a text node, so no data is ever parsed as markup.

export const byId = (id) => document.getElementById(id);

function fill(element, attributes, children) {
  for (const [name, value] of Object.entries(attributes)) {
    if (value !== undefined) element.setAttribute(name, value);
  }
  element.append(...present(children));
  return element;
}

/** Flattens `children`, and omits those that a false condition has left behind. */
function present(children) {
  return children.flat(Infinity).filter((child) => child instanceof Node || (typeof child === "string" && child));
}

/** Returns an HTML element. */
export function html(tag, attributes = {}, ...children) {
  return fill(document.createElement(tag), attributes, children);
}

/** Returns an SVG element. */
export function svg(tag, attributes = {}, ...children) {
  return fill(document.createElementNS("http://www.w3.org/2000/svg", tag), attributes, children);
}

/** Gives `parent` these children. It changes only what differs, which keeps the selection, focus and scroll position. */
export function update(parent, ...children) {
  patchChildren(parent, html("div", {}, children));
}

/**
 * Runs `change`, and keeps the focus on a link with the same target, because `update` reuses a row's elements for
 * whichever row takes its place. If no such link is left in the list, which is marked by `tabindex="-1"`, the focus goes
 * to the list itself, or to its first link if the user has just followed the old one.
 */
export function keepingFocus(change) {
  const focused = document.activeElement;
  const target = focused?.href;
  const list = focused?.closest("[tabindex='-1']");
  change();
  if (!list || (focused.isConnected && focused.href === target)) return;
  const links = [...list.querySelectorAll("a")];
  const successor = target === location.href ? links[0] : links.find((link) => link.href === target);
  (successor ?? list).focus({ preventScroll: true });
}

function patchChildren(parent, model) {
  const wanted = [...model.childNodes];
  while (parent.childNodes.length > wanted.length) parent.lastChild.remove();
  wanted.forEach((node, at) => {
    const old = parent.childNodes[at];
    if (!old) parent.append(node);
    else if (old.nodeName !== node.nodeName) old.replaceWith(node);
    else if (!old.isEqualNode(node)) patch(old, node);
  });
}

function patch(old, node) {
  if (old instanceof Text) {
    old.data = node.data;
    return;
  }
  for (const name of old.getAttributeNames()) {
    if (!node.hasAttribute(name)) old.removeAttribute(name);
  }
  for (const { name, value } of node.attributes) old.setAttribute(name, value);
  patchChildren(old, node);
}
