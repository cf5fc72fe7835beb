// The containers, grouped by network, and the button that stands for a container everywhere on the page.

import { h } from "./preact.js";
import { expand, isMatch, isSearching, isSelected, setCollapsed, state, toggleContainer } from "./state.js";
import { classes, count, grouped } from "./text.js";

const MAX_SHOWN = 60; // containers of a network, before "show more"
const MAX_NAME = 19; // characters of a container's name that fit into the card of its host

// Shown like a network, before all others.
const TROUBLED = { name: "Not ready, drained or unreachable", subnet: "", colour: "trouble" };

export const troubledFirst = (containers) =>
  [...containers].sort((one, other) => Boolean(other.trouble) - Boolean(one.trouble));

export function Containers() {
  const { containers, networks } = state.cluster;
  const found = containers.filter(({ words }) => isMatch(words));
  const groups = [
    ...(isSearching() ? [] : [[TROUBLED, found.filter((one) => one.trouble)]]),
    ...networks.map((network) => [network, found.filter((one) => one.networks.includes(network))]),
  ].filter(([{ subnet, isShared }, members]) => members.length || (subnet && !isShared && !isSearching()));
  const none = isSearching() ? "No container has this name, address, image or host." : "None yet.";
  return h("section", { "aria-labelledby": "containers-title" },
    h("h2", { id: "containers-title", "aria-live": "polite" },
      "Containers", isSearching() && `: ${grouped(found.length)} of ${grouped(containers.length)}`),
    h("div", { id: "containers" }, groups.length
      ? groups.map(([network, members]) => h(Group, { key: network.name, network, members }))
      : h("p", { class: "quiet" }, none)));
}

function Group({ network: { name, subnet, internal, colour }, members }) {
  const isOpen = isSearching() || !state.collapsed.has(name);
  const shown = state.expanded.has(name) ? members : members.slice(0, MAX_SHOWN);
  const size = `${count(members.length, "container")} on ${count(new Set(members.map((one) => one.host)).size, "host")}`;
  return h("details", { open: isOpen, onToggle: (event) => isSearching() || setCollapsed(name, !event.target.open) },
    h("summary", {}, h("span", { class: `swatch net${colour}` }), h("b", {}, name),
      h("span", { class: "quiet" }, `${subnet && ` ${subnet}`}${internal ? ", internal" : ""}: ${size}`)),
    h("div", { class: "chips" },
      shown.map((container) => h(Chip, { key: container.key, container, colour, withHost: true })),
      shown.length < members.length && h("button", { class: "more", onClick: () => expand(name) },
        `show ${grouped(members.length - shown.length)} more`)));
}

export function Chip({ container, colour = container.networks[0].colour, withHost = false, isNarrow = false }) {
  const { name, addresses, trouble, host, refused, words } = container;
  return h("button", {
    class: classes("chip", `net${colour}`, trouble?.replace(" ", "-"), !withHost && !isMatch(words) && "faded"),
    "aria-pressed": isSelected(container),
    title: [name, ...addresses, trouble].filter(Boolean).join(" "),
    onClick: (event) => toggleContainer(container, event),
  },
  isNarrow ? shortened(name) : name,
  withHost && h("small", {}, ` ${host.name}`, refused > 0 && `, ${count(refused, "packet")} refused`));
}

// Replicas differ at the end: "shop-datab…eplica-1".
function shortened(name) {
  const plain = name.replace(/(\.\d+)\.[a-z0-9]{25}$/, "$1"); // the number of a Swarm task is enough
  return plain.length > MAX_NAME ? `${plain.slice(0, MAX_NAME / 2)}…${plain.slice(-MAX_NAME / 2)}` : plain;
}
