// The URL's fragment holds the view and its choices, so links and the back button work. Browsers never send it.

const fragment = () => new URLSearchParams(location.hash.slice(1));

/** @param {string} name */
export const parameter = (name) => fragment().get(name);

/** Only the address that `annulus dev` prints has a token. */
export const isDev = () => parameter("token") !== null;

/** @param {string} view @param {Record<string, string>} choices */
export function link(view, choices = {}) {
  const token = parameter("token");
  return `#${new URLSearchParams({ ...(token === null ? {} : { token }), view, ...choices })}`;
}

/**
 * Changes some choices of the current view.
 * @param {Record<string, string>} choices
 */
export function choose(choices) {
  location.hash = String(new URLSearchParams({ ...Object.fromEntries(fragment()), ...choices }));
}
