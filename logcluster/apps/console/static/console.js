// The behavior that all pages share. Pages also work without it, with times in UTC and no live updates.

import { keepUpToDate, refresh } from "./live.js";
import { clock, localize } from "./times.js";

const TYPING_PAUSE_MS = 200;

function on(type, selector, handle) {
  document.addEventListener(type, (event) => {
    const element = event.target.closest?.(selector);
    if (element) handle(element, event);
  });
}

on("click", "[data-theme-switch]", () => {
  const root = document.documentElement;
  const system = matchMedia("(prefers-color-scheme: dark)").matches ? "dark" : "light";
  const theme = (root.dataset.theme || system) === "dark" ? "light" : "dark";
  // Choosing the system's theme removes the choice, so that the console follows the system again.
  root.dataset.theme = theme === system ? "" : theme;
  document.cookie = `logcluster-theme=${root.dataset.theme}; path=/; max-age=31536000; samesite=lax`;
});

on("click", "[data-back]", () => history.back());

on("click", "[data-copy]", async (button) => {
  const text = button.dataset.copy || location.href;
  const label = button.querySelector("span");
  try {
    await navigator.clipboard.writeText(text);
  } catch {
    prompt("Copy this text:", text); // the clipboard needs HTTPS or localhost
    return;
  }
  button.dataset.label ??= label.textContent;
  label.textContent = "Copied";
  setTimeout(() => (label.textContent = button.dataset.label), 1500);
});

// A second click must not repeat an action.
on("submit", "form[method=post]", (form, event) => {
  if (form.ariaBusy) event.preventDefault();
  form.ariaBusy = "true";
});
addEventListener("pageshow", () => document.querySelectorAll("form[aria-busy]").forEach((form) => (form.ariaBusy = null)));

let typing;
on("input", "form[data-instant]", (form) => {
  clearTimeout(typing);
  typing = setTimeout(() => {
    const query = new URLSearchParams([...new FormData(form)].filter(([, value]) => value)).toString();
    history.replaceState(null, "", location.pathname + (query && `?${query}`));
    refresh();
  }, TYPING_PAUSE_MS);
});
// On a slow connection, the user can type before this script has loaded.
for (const field of document.querySelectorAll("form[data-instant] input[type=search]")) {
  if (field.value !== field.defaultValue) field.dispatchEvent(new Event("input", { bubbles: true }));
}

document.addEventListener("keydown", (event) => {
  const search = document.querySelector("main input[type=search]");
  const isTyping = event.target.matches("input, textarea, select") || event.ctrlKey || event.metaKey;
  if (event.key !== "/" || !search || isTyping) return;
  event.preventDefault();
  search.select();
});

const tooltip = Object.assign(document.createElement("div"), { className: "tooltip", hidden: true, ariaHidden: "true" });
document.body.append(tooltip);
addEventListener("scroll", () => (tooltip.hidden = true));
document.addEventListener("pointermove", ({ target, clientX }) => {
  const drawing = target.closest?.("[data-readings] > svg");
  tooltip.hidden = !drawing;
  if (!drawing) return;
  const { readings, start, end } = drawing.parentElement.dataset;
  const box = drawing.getBoundingClientRect();
  const pointed = +start + ((clientX - box.left) / box.width) * (end - start);
  const [time, values] = JSON.parse(readings).reduce((a, b) => (Math.abs(b[0] - pointed) < Math.abs(a[0] - pointed) ? b : a));
  tooltip.textContent = [clock(new Date(time)), ...Object.entries(values).map((pair) => pair.join(": "))].join("\n");
  const margin = tooltip.offsetWidth / 2;
  tooltip.style.left = `${Math.min(Math.max(clientX, margin), innerWidth - margin)}px`;
  tooltip.style.top = `${box.top - 4}px`;
});

localize(document);

// A preview can be confirmed only while its form shows the values that it was made from.
for (const form of document.querySelectorAll("form[data-preview]")) {
  const preview = document.getElementById(form.dataset.preview);
  if (!preview) continue;
  const values = () => new URLSearchParams(new FormData(form)).toString();
  const previewed = values();
  form.addEventListener("input", () => {
    preview.inert = values() !== previewed;
    form.querySelector("[role=status]").textContent = preview.inert ? "The form has changed. Preview it again." : "";
  });
}

keepUpToDate();
// The menu scrolls sideways on a phone, and downward in a low window.
const entry = document.querySelector(".sidebar [aria-current]");
entry?.parentElement.scrollTo({ left: entry.offsetLeft - innerWidth / 2 + entry.offsetWidth / 2, top: entry.offsetTop - innerHeight / 2 });
