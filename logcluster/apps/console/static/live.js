// Keeps a page up to date: fetches it again, and merges each element that has an id and `data-live`.
// `data-live="1000"` asks for a shorter interval. An error page with `data-retry` reloads once it would succeed.
// `data-live="manual"` is updated only by `refresh`, for content that is costly to fetch and rarely changes.

import { localize } from "./times.js";
import { Idiomorph } from "./vendor/idiomorph.js";

const INTERVAL_MS = 5000;
const TIMEOUT_MS = 20000;
let timer;
let request;

const regions = () => [...document.querySelectorAll("[id][data-live]")];
const isWaiting = () => document.querySelector("[data-retry]") !== null;
const isTimed = () => regions().some((region) => region.id !== "stale" && region.dataset.live !== "manual") || isWaiting();

function report(text) {
  const banner = document.getElementById("connection");
  if (banner.textContent === text) return;
  const alert = Object.assign(document.createElement("div"), { className: "alert warning", textContent: text });
  banner.replaceChildren(...(text ? [alert] : []));
}

function merge(page) {
  localize(page);
  const selection = getSelection();
  for (const region of regions()) {
    const fresh = page.getElementById(region.id);
    const isBeingCopied = !selection.isCollapsed && selection.containsNode(region, true);
    if (!fresh) region.remove();
    else if (!isBeingCopied) {
      const beforeAttributeUpdated = (name, node) => !(name === "open" && node.tagName === "DETAILS");
      Idiomorph.morph(region, fresh, { ignoreActiveValue: true, callbacks: { beforeAttributeUpdated } });
    }
  }
}

/** Updates the page now. An update that is still in flight is dropped, because it may be for an older address. */
export async function refresh() {
  clearTimeout(timer);
  request?.abort();
  const own = (request = new AbortController());
  try {
    const signal = AbortSignal.any([own.signal, AbortSignal.timeout(TIMEOUT_MS)]);
    const response = await fetch(location.href, { signal, headers: { "X-Console-Refresh": "1" } });
    if (response.redirected || (isWaiting() && response.status !== 503 && response.status !== 502)) {
      location.reload();
      return;
    }
    const page = new DOMParser().parseFromString(await response.text(), "text/html");
    if (response.ok) merge(page);
    const reason = page.getElementById("failure")?.textContent ?? `The answer had status ${response.status}.`;
    report(response.ok || isWaiting() ? "" : `This page is out of date. ${reason}`);
  } catch {
    if (own.signal.aborted) return;
    report("This page is out of date. The console is not reachable; trying again.");
  }
  schedule();
}

function schedule() {
  clearTimeout(timer);
  if (document.hidden || !isTimed()) return;
  timer = setTimeout(refresh, Math.min(INTERVAL_MS, ...regions().map((region) => +region.dataset.live || INTERVAL_MS)));
}

export function keepUpToDate() {
  if (document.body.dataset.method !== "GET" || !isTimed()) return;
  document.addEventListener("visibilitychange", () => (document.hidden ? clearTimeout(timer) : refresh()));
  schedule();
}
