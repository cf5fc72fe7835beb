// The panel that describes what the user has selected: a host, a VPN client, or containers.

import { byState, otherEnd } from "./cluster.js";
import { Chip, troubledFirst } from "./containers.js";
import { roleOf } from "./hosts.js";
import { clientState, hostName, networkName } from "./ingress_egress.js";
import { h } from "./preact.js";
import { select, state } from "./state.js";
import { containersText, count, hostTrouble, pathText } from "./text.js";
import { Trace } from "./trace.js";

export function Details() {
  const { cluster, selectedHost, selectedContainers } = state;
  const [host, client] = [cluster.hosts, cluster.clients].map((all) => all.find(({ id }) => id === selectedHost));
  const title = (host ?? client)?.name ?? selectedContainers.map(({ name }) => name).join(" → ");
  return h("aside", { "aria-labelledby": "details-title", class: title ? "" : "empty" },
    h("button", { id: "close", "aria-label": "Close", hidden: !title, onClick: () => select() }, "✕"),
    h("h2", { id: "details-title", "aria-live": "polite", tabindex: -1 }, title),
    h("div", { id: "details" },
      host ? h(HostDetails, { host }) : client ? h(ClientDetails, { client }) : h(ContainersDetails)));
}

function Facts({ facts }) {
  return h("table", {}, Object.entries(facts).filter(([, value]) => value).map(([name, value]) =>
    h("tr", { key: name }, h("th", { scope: "row" }, name), h("td", {}, value))));
}

function HostDetails({ host }) {
  const paths = [...host.paths].sort(byState);
  const connected = new Set([host, ...paths.map((path) => otherEnd(path, host))]);
  const indirect = state.cluster.hosts.filter((other) => !hostTrouble(other) && !connected.has(other)).length;
  return [
    h(Facts, { facts: {
      "State": host.state === "here" ? "serves this page" : hostTrouble(host) || "connected",
      "Address": host.address,
      "Name": host.fullName !== host.name && host.fullName,
      "Peer ID": host.id,
      "Version": host.version,
      "Role": roleOf(host),
      "Details": host.unknown,
    } }),
    h("h3", {}, containersText(host)),
    h("div", { class: "chips" }, troubledFirst(host.containers).map((container) => h(Chip, { key: container.key, container }))),
    h("h3", {}, count(paths.length, "connection")),
    h("table", {}, paths.map((path) => {
      const other = otherEnd(path, host);
      return h("tr", { key: other.id },
        h("th", { scope: "row" }, h("button", { onClick: (event) => select({ host: other.id }, event) }, other.name)),
        h("td", { class: path.state }, pathText(path)));
    })),
    paths.length > 0 && indirect > 0 && h("p", { class: "quiet" }, `${count(indirect, "other host")} reached through these`),
  ];
}

function ClientDetails({ client }) {
  return h(Facts, { facts: {
    "State": clientState(client),
    "Address": client.address,
    "Network": networkName(client.network),
    "VPN endpoints": client.gateways.map(hostName).join(", "),
    "Added by": hostName(client.added_by),
  } });
}

function ContainersDetails() {
  const containers = state.selectedContainers;
  const hint = containers.length
    ? "Choose another container to trace the path to it."
    : "Choose a host to see its connections, or two containers to trace the path between them.";
  return [
    containers.length === 2 ? h(Trace) : h("p", { class: "quiet" }, hint),
    containers.map((container) => h("div", { key: container.key },
      h("h3", {}, container.name),
      h(Facts, { facts: {
        "State": container.trouble === "missing" ? "stopped or removed" : container.trouble,
        "Address": container.addresses.join(" "),
        "Network": container.networks.map(({ name }) => name).join(", "),
        "Host": container.host.name,
        "Image": container.image,
        "Other names": container.otherNames.join(" "),
        "Accepts": container.rules,
        "Refused": container.refused && count(container.refused, "packet"),
      } }))),
  ];
}
