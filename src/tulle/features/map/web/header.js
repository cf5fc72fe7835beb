// The top of the page, which stays visible: the cluster in one line, the search field, and whether the data is current.

import { isConnected } from "./cluster.js";
import { h } from "./preact.js";
import { worstSeverity } from "./problems.js";
import { setSearch, state } from "./state.js";
import { capitalized, commas, count, grouped, Message, someOf } from "./text.js";

export function title() {
  const { cluster, outage } = state;
  if (!cluster) return "tulle";
  const mark = outage ? "(out of date) " : cluster.problems.length ? `(${cluster.problems.length}) ` : "";
  return `${mark}${cluster.hosts[0].name} – tulle`;
}

export function Header() {
  const [text, level] = summary();
  return h("header", {},
    h("h1", {}, "tulle"),
    h("p", { id: "summary", role: "status", class: level }, text),
    h("input", {
      id: "search", type: "search", placeholder: "Name, address, image or host", "aria-label": "Search containers and hosts",
      autocomplete: "off", spellcheck: false, value: state.search, onInput: (event) => setSearch(event.target.value),
    }),
    h("p", { id: "outage", role: "alert", hidden: !state.outage },
      state.outage && h(Message, { text: capitalized(state.outage.reason) })));
}

function summary() {
  const { cluster, outage } = state;
  if (!cluster) return ["Waiting for the daemon …", ""];
  if (outage) return [`Out of date: this is the state of ${outage.since.toLocaleTimeString()}`, "error"];
  const { hosts, containers, problems } = cluster;
  const connected = hosts.filter(isConnected).length;
  const hostsText = connected < hosts.length ? `${connected} of ${count(hosts.length, "host")} connected`
    : connected > 1 ? `${count(connected, "host")} connected` : "no other hosts";
  const numberOf = (trouble) => containers.filter((one) => one.trouble === trouble).length;
  const troubles = commas(...["not ready", "drained", "unreachable"].map((trouble) =>
    numberOf(trouble) && `${grouped(numberOf(trouble))} ${trouble}`));
  const [problemsText, level] = aboutProblems(hosts, problems);
  return [
    commas(hostsText, count(containers.length, "container") + (troubles && ` (${troubles})`), problemsText),
    numberOf("not ready") || numberOf("unreachable") ? "error" : level,
  ];
}

// It says "no problems" only if all connected hosts have responded.
function aboutProblems(hosts, problems) {
  const silent = hosts.filter((host) => isConnected(host) && host.unknown);
  const noResponse = silent.length && `no response from ${someOf(silent)}`;
  if (problems.length) return [commas(count(problems.length, "problem"), noResponse), worstSeverity(problems)];
  if (noResponse) return [noResponse, "warning"];
  return hosts.some((host) => host.awaited) ? ["checking for problems", ""] : ["no problems", "good"];
}
