// Shows times in the viewer's zone. The server sends, and receives, only UTC.

const pad = (number, digits = 2) => String(number).padStart(digits, "0");
const day = (date) => `${pad(date.getFullYear(), 4)}-${pad(date.getMonth() + 1)}-${pad(date.getDate())}`;
const minutes = (date) => `${pad(date.getHours())}:${pad(date.getMinutes())}`;
export const clock = (date) => `${minutes(date)}:${pad(date.getSeconds())}`;
const millis = (date) => `${clock(date)}.${pad(date.getMilliseconds(), 3)}`;

const zones = new Intl.DateTimeFormat("en", { timeZoneName: "longOffset" });
const zone = (date) => zones.formatToParts(date).find((part) => part.type === "timeZoneName").value.replace("GMT", "UTC");

function relative(date) {
  const seconds = (Date.now() - date) / 1000;
  const whole = Math.floor(Math.abs(seconds));
  const parts = [[whole / 86400, "d"], [(whole / 3600) % 24, "h"], [(whole / 60) % 60, "min"], [whole % 60, "s"]];
  const first = parts.findIndex(([count]) => count >= 1);
  if (first < 0) return "just now";
  // Days and hours are too coarse alone.
  const shown = parts.slice(first, first + (whole >= 3600 ? 2 : 1)).filter(([count]) => count >= 1);
  const text = shown.map(([count, unit]) => `${Math.floor(count)} ${unit}`).join(" ");
  return seconds > 0 ? `${text} ago` : `in ${text}`;
}

const STYLES = {
  seconds: (date) => `${day(date)} ${clock(date)}`,
  millis: (date) => `${day(date)} ${millis(date)}`,
  clock: minutes,
  relative,
};

/** Rewrites the times and time fields below `root`. Call it for content that a script adds. */
export function localize(root) {
  for (const element of root.querySelectorAll("time[data-style]")) {
    const date = new Date(element.dateTime);
    element.textContent = STYLES[element.dataset.style](date);
    element.title = `${STYLES.millis(date)} (${zone(date)})\n${element.dateTime}`;
  }
  for (const element of root.querySelectorAll("[data-zone]")) {
    element.textContent = Intl.DateTimeFormat().resolvedOptions().timeZone.replaceAll("_", " ");
  }
  for (const input of root.querySelectorAll("input[data-time]")) {
    input.title = `In your time zone, ${Intl.DateTimeFormat().resolvedOptions().timeZone}`;
    if (!input.dataset.time) continue;
    const date = new Date(input.dataset.time);
    input.defaultValue = `${day(date)}T${date.getMilliseconds() ? millis(date) : clock(date)}`;
  }
}

document.addEventListener("formdata", ({ target, formData }) => {
  for (const input of target.querySelectorAll("input[data-time]:enabled")) {
    if (!input.value) continue;
    // An unchanged field keeps its instant: when clocks go back, its local time means two instants.
    const isUnchanged = input.dataset.time && +new Date(input.value) === +new Date(input.defaultValue);
    formData.set(input.name, isUnchanged ? input.dataset.time : new Date(input.value).toISOString());
  }
}, true);
