// Continues a search or a live tail with a series of short requests. The console keeps no state for either, so leaving
// the page ends it, and no connection stays open.

import { localize } from "./times.js";

const TAIL_ROWS_MAX = 200;
const RETRY_MS = 2000;
const TIMEOUT_MS = 30000;

const byId = (id) => document.getElementById(id);
const counted = (count, noun, plural = `${noun}s`) => `${count.toLocaleString("en")} ${count === 1 ? noun : plural}`;
const sleep = (delay) => new Promise((resolve) => setTimeout(resolve, delay));
const [card, rows, toggle, notices] = ["records", "record-rows", "record-toggle", "record-notices"].map(byId);

/** Assigning the same text again would make a screen reader repeat it. */
function say(id, text) {
  if (byId(id).textContent !== text) byId(id).textContent = text;
}

function setNotice(name, element) {
  const old = notices.querySelector(`[data-notice="${name}"]`);
  if (!element) old?.remove();
  else if (!old) notices.append(element);
  else if (old.textContent !== element.textContent) old.replaceWith(element);
}

function warn(name, text) {
  const alert = Object.assign(document.createElement("div"), { className: "alert warning", role: "alert", textContent: text });
  alert.dataset.notice = name;
  setNotice(name, text && alert);
}

class Refusal extends Error {}

/** Returns the answer to a step with its rows and notices as elements. Throws a Refusal if retrying is pointless. */
async function fetchStep(address, signal) {
  const response = await fetch(address, {
    signal: AbortSignal.any([signal, AbortSignal.timeout(TIMEOUT_MS)]),
    headers: { "X-Console-Refresh": "1" },
  }).catch(() => Promise.reject(new Error("The console is not reachable.")));
  if (response.redirected) throw new Refusal("Your session has ended. Reload the page to log in.");
  const answer = response.ok ? await response.json() : { html: await response.text() };
  const page = new DOMParser().parseFromString(answer.html, "text/html");
  if (!response.ok) {
    const reason = page.getElementById("failure")?.textContent.trim() ?? `The answer had status ${response.status}.`;
    throw new (response.status === 429 || response.status > 500 ? Error : Refusal)(reason);
  }
  localize(page);
  return { ...answer, rows: [...page.querySelectorAll("tr")], notices: [...page.querySelectorAll("[data-notice]")] };
}

/** Runs steps while the task wants more. A step that is stopped changes nothing, so the next run repeats it. */
function drive(task) {
  let next = card.dataset.next;
  let run = null;
  let isWanted = true;

  async function loop(signal) {
    while (!signal.aborted) {
      let pause = RETRY_MS;
      try {
        const answer = await fetchStep(next + task.parameters(), signal);
        if (signal.aborted) return;
        next = answer.next;
        pause = answer.pause_ms;
        warn("failure", "");
        for (const old of notices.querySelectorAll("[data-present]")) {
          if (!answer.notices.some((fresh) => fresh.dataset.notice === old.dataset.notice)) old.remove();
        }
        for (const notice of answer.notices) setNotice(notice.dataset.notice, notice);
        task.take(answer);
      } catch (error) {
        if (signal.aborted) return;
        isWanted = !(error instanceof Refusal);
        warn("failure", isWanted ? `${error.message} Trying again.` : error.message);
      }
      update();
      if (pause) await sleep(pause);
    }
  }

  function update() {
    const shouldRun = isWanted && task.hasMore() && (task.runsHidden || !document.hidden);
    if (shouldRun && !run) loop((run = new AbortController()).signal);
    if (!shouldRun) {
      run?.abort();
      run = null;
    }
    toggle.hidden = !task.hasMore();
    say("record-toggle", task.labels[isWanted ? 0 : 1]);
    task.show(isWanted);
  }

  toggle.addEventListener("click", () => {
    isWanted = !isWanted;
    update();
  });
  document.addEventListener("visibilitychange", update);
  update();
}

function search() {
  const room = () => card.dataset.size - rows.children.length;
  const [bar, more] = [card.querySelector("progress"), byId("record-more")];
  let [scanned, left, unread] = [+card.dataset.scanned, +card.dataset.left, +card.dataset.unread];
  const total = scanned + left;
  const hasMore = () => left > 0 && room() > 0;
  return {
    labels: ["Stop", "Continue"],
    runsHidden: true,
    hasMore,
    parameters: () => `&limit=${room()}`,
    take(answer) {
      rows.append(...answer.rows);
      scanned += answer.scanned;
      ({ left, unread } = answer);
      more.href = answer.page;
    },
    show(isWanted) {
      const ending = left ? "There may be more" : unread ? "Incomplete" : "Search complete";
      const state = hasMore() ? (isWanted ? "Searching…" : "Stopped") : ending;
      say("record-status", `${counted(rows.children.length, "match", "matches")} · ${state}`);
      say("record-progress", `${counted(scanned, "record")} scanned${left ? `, up to ${left.toLocaleString("en")} left` : ""}`);
      if (bar) Object.assign(bar, { value: Math.max(0, total - left), hidden: !hasMore() });
      if (more) more.parentElement.hidden = hasMore() || !left;
      if (bar && !left) card.querySelector(".empty strong").textContent = "No matches";
    },
  };
}

function tail() {
  let skipped = 0;
  return {
    labels: ["Pause", "Resume"],
    runsHidden: false,
    hasMore: () => true,
    parameters: () => "",
    take(answer) {
      rows.prepend(...answer.rows);
      while (rows.children.length > TAIL_ROWS_MAX) rows.lastElementChild.remove();
      skipped += answer.left;
      // A step that fetched nothing knows nothing about transactions.
      if (answer.scanned && !answer.notices.some((notice) => notice.dataset.notice === "open")) setNotice("open", null);
    },
    show(isWanted) {
      say("record-status", isWanted ? "New records appear at the top" : "Paused");
      if (skipped) say("record-progress", `Showing a sample: up to ${counted(skipped, "record")} skipped to keep up`);
    },
  };
}

// A live search starts without rows. After the back button, it finds them again from where it first started.
if (card?.dataset.mode === "tail" && "isSearch" in card.dataset) {
  const isReturn = performance.getEntriesByType("navigation")[0]?.type === "back_forward";
  if (isReturn && history.state?.start) card.dataset.next = history.state.start;
  history.replaceState({ start: card.dataset.next }, "");
}

const task = { search, tail }[card?.dataset.mode];
if (task) drive(task());

// The link in each row remains the way for keyboards and new tabs.
rows?.addEventListener("click", ({ target }) => {
  if (!target.closest("a") && getSelection().isCollapsed) target.closest("tr").querySelector("a").click();
});

for (const menu of document.querySelectorAll(".download-menu")) {
  document.addEventListener("click", ({ target }) => target.closest("summary")?.parentElement !== menu && (menu.open = false));
  menu.addEventListener("keydown", ({ key }) => {
    if (key !== "Escape") return;
    menu.open = false;
    menu.querySelector("summary").focus();
  });
}
