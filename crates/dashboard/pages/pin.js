// @ts-check
// Pins images to digests, so that every node runs the same image even if the tag moves.

import { call, ApiError } from "./api.js";
import { withoutDigest } from "./words.js";

/** The timeout for a registry lookup. If it expires, the image gets no new digest. */
const REGISTRY_TIMEOUT_MS = 5000;
/**
 * Matches a registry's "access denied" message. The message need not start the error text: Docker Engine may return
 * status 500 and put a URL before it.
 */
const ACCESS_DENIED = /(?:^|[:\n])\s*(?:unauthorized|denied|no basic auth credentials)/;

/**
 * Whether the registry responded that credentials are missing or insufficient.
 * @param {unknown} error
 */
const isAccessDenied = (error) => error instanceof ApiError && ([401, 403].includes(error.status) || ACCESS_DENIED.test(error.message));

/**
 * Looks up an image in its registry. On failure, returns `{ isDenied }`, which is true only if the registry denied
 * access.
 * @param {string} name
 * @returns {Promise<any>}
 */
async function inspectImage(name) {
  const controller = new AbortController();
  const timer = setTimeout(() => controller.abort(), REGISTRY_TIMEOUT_MS);
  const path = `/distribution/${encodeURIComponent(name)}/json`;
  const request = call("GET", path, undefined, controller.signal).then((response) => response.json());
  const found = await request.catch((error) => ({ isDenied: isAccessDenied(error) }));
  clearTimeout(timer);
  return found;
}

/**
 * Sets the image of a task template, pinned to the digest that its tag currently points to.
 * @param {any} task the task template, with its current image, if any
 * @param {string} input the image that the user entered; the form shows the current image without its digest
 * @returns {Promise<string[]>} warnings for the user
 */
export async function pin(task, input) {
  const container = task.ContainerSpec;
  const isUnchanged = input === withoutDigest(container.Image);
  if (!isUnchanged) container.Image = input;
  const [name, digest] = container.Image.split("@");
  const hasTag = /:[^/]*$/.test(name);
  // Keep a digest that the user chose explicitly.
  if (digest && !(isUnchanged && hasTag)) return [];
  const tagged = hasTag ? name : `${name}:latest`;
  const found = await inspectImage(tagged);
  if (found?.isDenied) {
    container.Image = name;
    // Force the tasks to be replaced, because the tag may point to a new version and only new tasks pull it.
    if (isUnchanged && !digest) task.ForceUpdate = (task.ForceUpdate ?? 0) + 1;
    return [
      `The registry denied access to ${tagged}. Each node will resolve the tag itself, so nodes may run different versions.`,
      "For a private image, run docker login, then swarmlite service update --with-registry-auth SERVICE.",
    ];
  }
  if (!found?.Descriptor?.digest) {
    return [digest
      ? `Could not check the registry for a newer ${tagged}, so the service keeps its current version.`
      : `Could not resolve ${tagged} to a digest. Each node will resolve the tag itself, so nodes may run different versions.`];
  }
  const pinned = `${tagged}@${found.Descriptor.digest}`;
  if (pinned !== container.Image) {
    container.Image = pinned;
    task.Placement = { ...task.Placement, Platforms: (found.Platforms ?? []).map(platform) };
  }
  return [];
}

/**
 * Converts a registry platform to a placement platform. The architecture `arm` becomes an empty string, because it
 * does not identify the ARM variant.
 * @param {{architecture?: string, os?: string}} found
 */
function platform({ architecture = "", os = "" }) {
  return { Architecture: architecture === "arm" ? "" : architecture, OS: os };
}
