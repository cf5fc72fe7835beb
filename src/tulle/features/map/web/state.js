// What the page knows and what the user has done, with the functions that change it.

import { clusterOf, conditionsBetween } from "./cluster.js";
import { requestTrace } from "./daemon.js";

export const state = {
  cluster: undefined, // see cluster.js; undefined until the daemon has responded
  outage: undefined, // { since, reason } while `cluster` may be out of date
  search: "",
  selectedHost: "", // the ID of a host or a VPN client
  selectedContainers: [], // one, or the two ends of a trace
  traceForm: { port: "", udp: false },
  trace: undefined, // the last one: its form's values, `time`, `conditions`, `isOutdated`, and `result` or `error`
  collapsed: new Set(), // the groups of containers that the user has closed
  expanded: new Set(), // the groups that show all their containers
};

let listener, lastResponse, focusOrigin;

export const onChange = (callback) => { listener = callback; };

function update(changes) {
  Object.assign(state, changes);
  const { trace, outage, selectedContainers: ends } = state;
  // An outdated trace stays outdated, even if the conditions return: only a new trace can show that the path works.
  if (trace && ends.length === 2) trace.isOutdated ||= Boolean(outage) || trace.conditions !== conditionsBetween(...ends);
  listener();
}

export function setSections(sections) {
  const cluster = clusterOf(sections);
  update({ cluster, selectedContainers: state.selectedContainers.map((one) => currentVersionOf(one, cluster)) });
}

// A selected container stays selected while it is missing, and after it was recreated with its old name.
function currentVersionOf(container, { containers }) {
  return containers.find(({ key }) => key === container.key)
    ?? containers.find(({ name, host }) => name === container.name && host.id === container.host.id)
    ?? { ...container, trouble: "missing" };
}

export function setOutage(reason) {
  if (!reason) lastResponse = new Date();
  if (reason !== (state.outage?.reason ?? "")) update({ outage: reason ? { since: lastResponse, reason } : undefined });
}

// --- search

let terms = [];

export const isSearching = () => terms.length > 0;
export const isMatch = (words) => terms.every((term) => words.toLowerCase().includes(term));

export function setSearch(search) {
  terms = search.toLowerCase().split(/\s+/).filter(Boolean);
  update({ search });
  scrollTo(0, 0);
}

// --- groups of containers

export function setCollapsed(group, isCollapsed) {
  state.collapsed[isCollapsed ? "add" : "delete"](group);
  update();
}

export function expand(group) {
  state.expanded.add(group);
  update();
}

// --- selection

export const isSelected = (container) => state.selectedContainers.some(({ key }) => key === container.key);

// `event` is the click that caused the selection. If it came from the keyboard (`detail` is 0), the focus moves to the
// details, and `goBack` returns it.
export function select({ host = "", containers = [] } = {}, event = undefined) {
  const origin = event?.currentTarget;
  Object.assign(state, { selectedHost: host, selectedContainers: containers });
  if (containers.length === 2) runTrace();
  else update();
  if (event?.detail === 0 && (host || containers.length)) {
    if (origin.closest("main")) focusOrigin = origin;
    document.getElementById("details-title").focus({ preventScroll: true });
  }
}

export function toggleContainer(container, event) {
  const others = state.selectedContainers.filter(({ key }) => key !== container.key);
  if (isSelected(container)) return select({ containers: others }, event);
  state.traceForm = { port: "", udp: false };
  return select({ containers: others.length === 1 ? [...others, container] : [container] }, event);
}

// Handles Escape: clears the selection, and returns the focus from the details.
export function goBack() {
  const isInDetails = document.activeElement.closest("aside") !== null;
  if (!isInDetails || state.selectedContainers.length !== 1) select(); // a single container stays, as the start of a trace
  if (isInDetails) focusOrigin?.focus();
}

// --- trace

export const editTraceForm = (changes) => update({ traceForm: { ...state.traceForm, ...changes } });

export async function runTrace() {
  const [source, target] = state.selectedContainers;
  const port = state.traceForm.port.trim(), { udp } = state.traceForm;
  const shared = source.networks.find(({ name }) => target.addressOn.has(name));
  const [from, to] = [source, target].map((one) => one.addressOn.get(shared?.name) ?? one.addresses[0] ?? one.name);
  const trace = { port, udp, time: new Date(), conditions: conditionsBetween(source, target) };
  update({ trace });
  try {
    // Do not trace a missing container: the daemon would take its address for an external client's.
    const missing = [source, target].find(({ trouble }) => trouble === "missing");
    if (missing) throw new Error(`${missing.name} has stopped or was removed`);
    trace.result = await requestTrace({ from, to, udp, ...(port && { port }) });
  } catch (error) {
    trace.error = error.message;
  }
  update();
}
