// A view describes its elements with `h`, and `patch` changes only the parts of the document that differ. So focus,
// selection and scroll survive a redraw.
//
// Invariant: a string becomes a text node or an attribute's value. The page never parses one as HTML.

/** @typedef {Record<string, string | number | boolean | null | undefined | ((event: Event) => unknown)>} Attributes */
/** @typedef {{tag: string, attributes: Attributes, children: (Tree | string)[]}} Tree */
/** @typedef {Tree | string | number | false | null | undefined | Child[]} Child */

const SVG = "http://www.w3.org/2000/svg";

/**
 * The description from which each element was last drawn.
 * @type {WeakMap<Node, Tree>}
 */
const drawn = new WeakMap();

/**
 * Describes an element, such as `h("td.number", {}, 7)`. The attribute `key` identifies it among its siblings, and
 * `onclick` and the like are handlers.
 * @param {string} selector
 * @param {Attributes} attributes
 * @param {Child[]} children
 * @returns {Tree}
 */
export function h(selector, attributes = {}, ...children) {
  const [tag, ...classes] = selector.split(".");
  const names = [...classes, attributes.class].filter(Boolean).join(" ");
  const all = { key: selector, ...attributes, class: names || null };
  return { tag, attributes: all, children: flatten(children) };
}

/** @param {Child} child @returns {(Tree | string)[]} */
function flatten(child) {
  if (Array.isArray(child)) return child.flatMap(flatten);
  if (typeof child === "number") return [String(child)];
  return child ? [child] : [];
}

/** @param {Tree | string | undefined} tree */
const identity = (tree) => (typeof tree === "object" ? `${tree.tag} ${tree.attributes.key}` : "");

/** @param {Element} parent @param {(Tree | string)[]} children */
function patch(parent, children) {
  /** @type {Map<string, ChildNode[]>} */
  const unused = new Map();
  for (const node of parent.childNodes) {
    const key = identity(drawn.get(node));
    if (!unused.get(key)?.push(node)) unused.set(key, [node]);
  }
  const nodes = children.map((child) => {
    const node = unused.get(identity(child))?.shift() ?? create(parent, child);
    if (typeof child === "string") patchText(/** @type {Text} */ (node), child);
    else patchElement(/** @type {Element} */ (node), child);
    return node;
  });
  for (const node of [...unused.values()].flat()) node.remove();
  arrange(parent, nodes);
}

/**
 * The nodes with the focus and the selection when the redraw began.
 * @type {(Node | null)[]}
 */
let inUse = [];

/**
 * A node that moves loses focus and selection, so the other nodes move around it.
 * @param {Element} parent
 * @param {ChildNode[]} nodes
 */
function arrange(parent, nodes) {
  let next = parent.firstChild;
  let hasPinned = false;
  for (const node of nodes) {
    if (node !== next && !hasPinned && inUse.some((used) => node.contains(used))) {
      hasPinned = true;
      next = node;
    }
    if (node === next) next = node.nextSibling;
    else parent.insertBefore(node, next);
  }
}

/** @param {Element} parent @param {Tree | string} child */
function create(parent, child) {
  if (typeof child === "string") return new Text(child);
  return document.createElementNS(child.tag === "svg" ? SVG : parent.namespaceURI, child.tag);
}

/**
 * Replaces only the middle that differs, which keeps a selection around it.
 * @param {Text} node
 * @param {string} text
 */
function patchText(node, text) {
  const old = node.data;
  if (old === text) return;
  const shorter = Math.min(old.length, text.length);
  let [head, tail] = [0, 0];
  while (head < shorter && old[head] === text[head]) head++;
  while (head + tail < shorter && old.at(-1 - tail) === text.at(-1 - tail)) tail++;
  node.replaceData(head, old.length - head - tail, text.slice(head, text.length - tail));
}

/** @param {Element} element @param {Tree} tree */
function patchElement(element, tree) {
  const old = drawn.get(element)?.attributes ?? {};
  drawn.set(element, tree);
  // A `select` needs its options before its value.
  patch(element, tree.children);
  for (const name of Object.keys({ ...old, ...tree.attributes })) {
    const value = tree.attributes[name];
    if (name === "value" && tree.tag === "select" && element !== document.activeElement)
      Reflect.set(element, name, value);
    if (name === "key" || value === old[name]) continue;
    if (name === "value" || name.startsWith("on")) Reflect.set(element, name, value ?? null);
    else if (value === false || value === null || value === undefined) element.removeAttribute(name);
    else element.setAttribute(name, String(value));
  }
}

let draw = () => {};
let isScheduled = false;

/** Draws the page before the next frame. A hidden tab has no frames. */
export function redraw() {
  if (isScheduled) return;
  isScheduled = true;
  requestAnimationFrame(() => {
    isScheduled = false;
    draw();
  });
}

/** @param {Element} root @param {() => Tree} describe */
export function mount(root, describe) {
  draw = () => {
    inUse = [document.activeElement, getSelection()?.anchorNode ?? null];
    try {
      patch(root, [describe()]);
    } catch (error) {
      // The last picture must not stay: it may say SAFE.
      patch(root, [h("p.notice.bad", { role: "alert" }, `The page cannot be drawn: ${error}`)]);
      throw error;
    }
  };
  redraw();
}

/**
 * Changes a view's state, and redraws.
 * @template {object} S
 * @param {S} state
 * @param {Partial<S>} changes
 */
export function update(state, changes) {
  Object.assign(state, changes);
  redraw();
}
