// Keeps the page current, and copies commands. The server renders everything.
//
// It polls instead of holding a stream, because browsers allow only six connections to a server for all tabs together.

const VISIBLE_INTERVAL_MS = 1000;
const HIDDEN_INTERVAL_MS = 10000;
const REQUEST_TIMEOUT_MS = 6000;
const TOAST_MS = 3000;

let toastTimer = 0;

/**
 * @param {Document} source
 * @param {string} id
 * @returns {HTMLElement}
 */
function byId(source, id) {
  const element = source.getElementById(id);
  if (!element) throw new Error(`the page has no #${id}`);
  return element;
}

/**
 * Siblings with the same key are matched in order.
 * @param {Node} node
 * @returns {string}
 */
function keyOf(node) {
  return node instanceof Element ? `${node.nodeName} ${node.id || node.classList.item(0)}` : node.nodeName;
}

/**
 * Whether moving the node would lose the focus or the selection.
 * @param {Node} node
 * @returns {boolean}
 */
function isInUse(node) {
  return node.contains(document.activeElement) || node.contains(getSelection()?.anchorNode ?? null);
}

/**
 * Makes `current` equal to `next` in place, which keeps scroll positions, focus and selection.
 * @param {Node} current
 * @param {Node} next
 */
function merge(current, next) {
  if (current.isEqualNode(next)) return;
  if (current instanceof Element && next instanceof Element) {
    mergeAttributes(current, next);
    mergeChildren(current, next);
  } else if (current instanceof Text && next instanceof Text) {
    let same = 0;
    while (same < current.length && current.data[same] === next.data[same]) same += 1;
    current.replaceData(same, current.length - same, next.data.slice(same));
  }
}

/**
 * @param {Element} current
 * @param {Element} next
 */
function mergeAttributes(current, next) {
  for (const name of new Set([...current.getAttributeNames(), ...next.getAttributeNames()])) {
    const value = next.getAttribute(name);
    // Preserve the user's choice of expanded details.
    if (name === "open" || value === current.getAttribute(name)) continue;
    if (value === null) current.removeAttribute(name);
    else current.setAttribute(name, value);
  }
}

/**
 * @param {Element} current
 * @param {Element} next
 */
function mergeChildren(current, next) {
  /** @type {Map<string, ChildNode[]>} */
  const unmatched = new Map();
  for (const child of current.childNodes) {
    const alike = unmatched.get(keyOf(child)) ?? [];
    alike.push(child);
    unmatched.set(keyOf(child), alike);
  }
  const wanted = Array.from(next.childNodes, (child) => {
    const match = unmatched.get(keyOf(child))?.shift();
    if (match) merge(match, child);
    return match ?? child;
  });
  for (const child of [...unmatched.values()].flat()) child.remove();

  let position = current.firstChild;
  for (const child of wanted) {
    // Do not move a child that is in use. Later iterations move the skipped siblings after it.
    if (child === position || (isInUse(child) && follows(child, position))) position = child.nextSibling;
    else current.insertBefore(child, position);
  }
}

/**
 * @param {Node} node
 * @param {Node | null} other
 * @returns {boolean}
 */
function follows(node, other) {
  return other !== null && (other.compareDocumentPosition(node) & Node.DOCUMENT_POSITION_FOLLOWING) !== 0;
}

/** @returns {Promise<Document | null>} The current page, or null if its server does not answer. */
async function load() {
  try {
    const response = await fetch(location.href, { signal: AbortSignal.timeout(REQUEST_TIMEOUT_MS) });
    const next = new DOMParser().parseFromString(await response.text(), "text/html");
    // After the server has ended, any user's program can take its port.
    return next.documentElement.dataset.instance === document.documentElement.dataset.instance ? next : null;
  } catch {
    return null;
  }
}

async function refresh() {
  const next = await load();
  byId(document, "disconnected").hidden = next !== null;
  document.title = next?.title ?? "Disconnected · Deployinator";
  if (next) merge(byId(document, "page"), byId(next, "page"));
  scheduleRefresh();
}

/** A hidden tab only keeps its title current, and catches up as soon as it is shown. */
function scheduleRefresh() {
  const timer = setTimeout(start, document.hidden ? HIDDEN_INTERVAL_MS : VISIBLE_INTERVAL_MS);
  document.addEventListener("visibilitychange", start);

  function start() {
    clearTimeout(timer);
    document.removeEventListener("visibilitychange", start);
    void refresh();
  }
}

/** @param {Element} command */
async function copy(command) {
  const toast = byId(document, "toast");
  const placeholders = Array.from(command.querySelectorAll("var"), (word) => word.textContent).join(" and ");
  try {
    await navigator.clipboard.writeText(command.textContent ?? "");
    toast.textContent = placeholders ? `Copied. Replace ${placeholders} before you run it.` : "Copied";
  } catch {
    getSelection()?.selectAllChildren(command);
    toast.textContent = "The browser blocks the clipboard. Copy the selected text.";
  }
  clearTimeout(toastTimer);
  toastTimer = setTimeout(() => toast.replaceChildren(), TOAST_MS);
}

document.addEventListener("click", ({ target }) => {
  const command = target instanceof HTMLButtonElement && target.closest(".command")?.querySelector("code");
  if (command) void copy(command);
});

scheduleRefresh();
