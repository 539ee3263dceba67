// Requests to the node that served the page. The token goes into the Authorization header, and nowhere else.

const TOKEN = "hypercache-token";
const TIMEOUT_MS = 8000;

export const token = {
  get: () => sessionStorage.getItem(TOKEN),
  /** @param {string} value */
  set: value => sessionStorage.setItem(TOKEN, value),
  forget: () => sessionStorage.removeItem(TOKEN),
};

/** A request that failed. `status` is 0 if there was no usable response. */
export class Failure extends Error {
  /** @param {number} status @param {string} message */
  constructor(status, message) {
    super(message);
    this.status = status;
  }
}

/**
 * Returns the route's JSON, or a `Failure`.
 * @template T
 * @param {string} path Relative, so that the page also works behind a proxy's prefix.
 * @param {(response: Response) => Promise<T>} read For a body that is not JSON.
 * @param {number} takesMs How long the route is meant to take.
 * @returns {Promise<T | Failure>}
 */
export async function get(path, read = response => response.json(), takesMs = 0) {
  const bearer = token.get();
  try {
    const response = await fetch(path, {
      headers: bearer ? { Authorization: "Bearer " + bearer } : {},
      signal: AbortSignal.timeout(TIMEOUT_MS + takesMs),
      cache: "no-store",
      redirect: "error",
    });
    if (response.ok) return await read(response);
    const body = await response.json().catch(() => null);
    return new Failure(response.status, String(body?.error ?? "status " + response.status).slice(0, 300));
  } catch (error) {
    return new Failure(0, error instanceof SyntaxError ? "the response is not JSON" : "no response");
  }
}
