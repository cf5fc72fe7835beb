// Formats numbers, lists and states as text. Names are untrusted, so they only ever become text, never markup.

import { h } from "./preact.js";

export const grouped = (number) => String(number).replace(/\B(?=(\d{3})+$)/g, ","); // 1,307
export const count = (number, noun) => `${grouped(number)} ${noun}${number === 1 ? "" : "s"}`;
export const capitalized = (text) => text.charAt(0).toUpperCase() + text.slice(1);
export const commas = (...parts) => parts.filter(Boolean).join(", ");
export const classes = (...names) => names.filter(Boolean).join(" ");

export function someOf(named) {
  const names = named.slice(0, 3).map(({ name }) => name).join(", ");
  return named.length > 3 ? `${names} and ${named.length - 3} more` : names;
}

// A message of the daemon, with its `commands` as code. A host such as "02:00:00:00:00:01(h1)" is shortened to "h1".
export function Message({ text }) {
  const parts = text.replace(/(?:[0-9a-f]{2}:){5}[0-9a-f]{2}\(([^()]+)\)/g, "$1").split("`");
  return parts.map((part, index) => (index % 2 ? h("code", {}, part) : part));
}

export const delayText = (rtt) => (rtt == null ? "" : `${rtt} ms`);
export const lossText = (loss) => (loss ? `${+(loss * 100).toPrecision(2)}% loss` : loss === 0 ? "no loss" : "");

export function rateText(bytes) {
  const power = Math.min(4, Math.floor(Math.log10(bytes || 1) / 3));
  return bytes >= 1000 ? `${+(bytes / 1000 ** power).toPrecision(2)} ${["", "k", "M", "G", "T"][power]}B/s` : "";
}

export function pathText({ state, transport, encrypted, rtt, loss, reason, via, traffic }) {
  if (state === "broken") return `no container traffic${reason ? `: ${reason}` : ""}`;
  if (state === "relayed") return commas(`relayed by ${via}`, rateText(traffic));
  return commas(transport || "connected", delayText(rtt), lossText(loss), encrypted && "encrypted", rateText(traffic));
}

function ago(time) {
  const minutes = Math.round((Date.now() - new Date(time)) / 60000);
  if (minutes < 1) return "a moment ago";
  if (minutes < 100) return `${count(minutes, "minute")} ago`;
  return minutes < 2880 ? `${Math.round(minutes / 60)} hours ago` : `${Math.round(minutes / 1440)} days ago`;
}

// What is wrong with a host; "" if it is connected.
export function hostTrouble(host) {
  const seen = host.last_reached ? `, last reached ${ago(host.last_reached)}` : "";
  if (host.state === "unreachable") return `${host.ephemeral ? "missing" : "unreachable"}${seen}`;
  return host.state === "no daemon" ? `daemon unreachable${seen}; containers keep running` : "";
}

export function containersText(host) {
  if (host.state === "unreachable" && !host.containers.length) return "containers unknown";
  const troubled = host.containers.filter((one) => one.trouble).length;
  return count(host.containers.length, "container") + (troubled ? ` (${troubled} ⚠)` : "")
    + (host.unknown ? " known (no response)" : "");
}
