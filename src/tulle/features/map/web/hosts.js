// The hosts: cards with lines for their paths if there are few, otherwise tiles.

import { pathBetween } from "./cluster.js";
import { Chip, troubledFirst } from "./containers.js";
import { h } from "./preact.js";
import { isMatch, select, state } from "./state.js";
import { classes, commas, containersText, delayText, hostTrouble, lossText, pathText, rateText, someOf } from "./text.js";

const MAX_WITH_CONTAINERS = 4, MAX_DRAWN = 8, MAX_WITH_ADDRESS = 40; // hosts
const NOTICEABLE_LOSS = 0.01;

// The [x, y] of each card, for one to four hosts, in percent of the area between the outermost cards' centres.
// map.css places the cards there.
const CORNERS = [[[50, 50]], [[0, 50], [100, 50]], [[50, 0], [0, 100], [100, 100]], [[0, 0], [100, 0], [100, 100], [0, 100]]];

export function Hosts() {
  const { hosts } = state.cluster;
  const selected = hosts.find(({ id }) => id === state.selectedHost);
  const isDrawn = hosts.length <= MAX_DRAWN;
  const legend = selected ? `and their latency to ${selected.name}` : "and their containers";
  return h("section", { "aria-labelledby": "hosts-title", hidden: !isDrawn && !hosts.some(isFound) },
    h("h2", {}, h("span", { id: "hosts-title" }, "Hosts"), !isDrawn && h("small", { class: "quiet" }, ` ${legend}`)),
    h("div", { id: "hosts" }, h(isDrawn ? Drawing : Tiles, { hosts, selected })));
}

const isFound = (host) => isMatch(`${host.fullName} ${host.address ?? ""}`) || host.containers.some(({ words }) => isMatch(words));
const addressOf = ({ name, address = "" }) => (address === name || state.cluster.hosts.length > MAX_WITH_ADDRESS ? "" : address);

function classOf(host) {
  const troubled = host.paths.filter((path) => path.state === "broken" || path.state === "slower").length;
  const hasOwnProblem = state.cluster.problems.some(({ severity, hosts }) =>
    severity !== "info" && hosts?.length === 1 && hosts[0] === host);
  const isWarned = host.state === "no daemon" || hasOwnProblem || troubled > host.paths.length / 2;
  const absence = host.ephemeral ? "away" : "unreachable"; // ephemeral hosts are expected to vanish
  return classes("host", host.state === "unreachable" ? absence : isWarned && "warned",
    host.id === state.selectedHost && "selected", !isFound(host) && "faded");
}

// The button that selects a host or a VPN client.
export function HostButton({ host: { id, name }, title, children }) {
  const isSelected = id === state.selectedHost;
  return h("button", {
    title, "aria-pressed": isSelected, "aria-label": `${name}: ${title}`,
    onClick: (event) => select({ host: isSelected ? "" : id }, event),
  }, h("b", {}, name), " ", children);
}

// What a host forwards at the moment, as an egress gateway or a VPN endpoint.
export function roleOf(host) {
  const isHere = ({ through }) => through === host.fullName;
  const subnets = [...new Set(state.cluster.gateways.filter(isHere).map(({ subnet }) => subnet))];
  const clients = state.cluster.clients.filter(isHere);
  return [
    subnets.length && `gateway for ${someOf(subnets.map((name) => ({ name })))}`,
    clients.length && `VPN endpoint for ${someOf(clients)}`,
  ].filter(Boolean).join("; ");
}

// --- few hosts

function Drawing({ hosts, selected }) {
  const isRing = hosts.length > MAX_WITH_CONTAINERS;
  const points = new Map(hosts.map((host, index) => {
    const angle = (index / hosts.length - 0.25) * 2 * Math.PI;
    return [host, isRing ? [50 + 50 * Math.cos(angle), 50 + 50 * Math.sin(angle)] : CORNERS[hosts.length - 1][index]];
  }));
  const paths = state.cluster.paths.map((path) =>
    ({ key: path.key, path, ends: path.ends.map((host) => points.get(host)), isSelected: path.ends.includes(selected) }));
  const labelled = paths.filter(({ path, isSelected }) => !isRing || isSelected || path.state !== "works");
  return h("div", { class: `drawing ${isRing ? "ring" : `of-${hosts.length}`}` },
    h("div", { class: "paths", "aria-hidden": true },
      h("svg", {}, paths.map((props) => h(Line, props))),
      labelled.map((props) => h(Label, props))),
    hosts.map((host) => h(Card, { key: host.id, host, point: points.get(host), withContainers: !isRing })));
}

function Line({ path, ends: [[x1, y1], [x2, y2]], isSelected }) {
  return h("line", {
    x1: `${x1}%`, y1: `${y1}%`, x2: `${x2}%`, y2: `${y2}%`, class: classes(path.state, isSelected && "selected"),
    "stroke-width": 2 + 1.7 * Math.max(0, Math.log10(path.traffic || 1) - 3),
  });
}

function Label({ path, ends: [[x1, y1], [x2, y2]] }) {
  const { state: pathState, transport, encrypted, via, rtt, loss, traffic } = path;
  const isLossy = loss >= NOTICEABLE_LOSS;
  const how = { broken: "no traffic", relayed: `via ${via}` }[pathState] ?? commas(transport, encrypted && "encrypted");
  const measured = commas(delayText(rtt), isLossy && lossText(loss), rateText(traffic));
  const share = Math.abs(x2 - x1) === 100 && Math.abs(y2 - y1) === 100 ? 0.35 : 0.5; // diagonals cross in the middle
  return (how || measured) && h("span", {
    class: `label ${pathState === "works" && isLossy ? "slower" : pathState}`, title: pathText(path),
    style: { left: `${x1 + (x2 - x1) * share}%`, top: `${y1 + (y2 - y1) * share}%` },
  }, how, h("br"), measured);
}

function Card({ host, point: [x, y], withContainers }) {
  const text = commas(addressOf(host), hostTrouble(host) || containersText(host));
  const role = roleOf(host);
  const shown = withContainers ? troubledFirst(host.containers).slice(0, host.containers.length > 6 ? 5 : 6) : [];
  const rest = host.containers.length - shown.length;
  return h("div", { class: classOf(host), style: { "--x": x / 100, "--y": y / 100 } },
    h(HostButton, { host, title: text }, h("small", {}, text), role && h("small", { class: "role" }, role)),
    shown.length > 0 && h("ul", {},
      shown.map((container) => h("li", { key: container.key }, h(Chip, { container, isNarrow: true }))),
      rest > 0 && h("li", { class: "quiet" }, `+${rest}`)));
}

// --- many hosts

function Tiles({ hosts, selected }) {
  const longest = Math.max(...hosts.map((host) => host.name.length + addressOf(host).length));
  return h("div", { class: "tiles", style: { "--tile": `${Math.min(18, 5 + longest * 0.5)}rem` } },
    hosts.filter(isFound).map((host) => h(Tile, { key: host.id, host, path: selected && pathBetween(host, selected) })));
}

// `path` is the one to the selected host. The tile then shows its delay instead of the number of containers.
function Tile({ host, path }) {
  const delay = path && ({ broken: "none", relayed: "relayed" }[path.state] ?? delayText(path.rtt));
  const size = `${host.containers.length}${host.unknown ? " ?" : ""}`;
  const troubled = host.containers.filter((one) => one.trouble).length;
  const title = commas(host.address, path ? pathText(path) : hostTrouble(host) || containersText(host));
  return h("div", { class: classOf(host) },
    h(HostButton, { host, title },
      h("small", { class: "address" }, addressOf(host)),
      troubled > 0 && h("small", { class: "broken" }, `⚠ ${troubled}`),
      h("small", { class: path?.state }, host.state === "unreachable" ? "away" : delay ?? size)));
}
