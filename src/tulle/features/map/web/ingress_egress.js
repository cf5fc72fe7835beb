// What connects containers with the outside: VPN clients, published ports and egress gateways.

import { Chip } from "./containers.js";
import { HostButton } from "./hosts.js";
import { h } from "./preact.js";
import { isMatch, select, state } from "./state.js";
import { capitalized, classes } from "./text.js";

const hostCalled = (name) => state.cluster.hosts.find((host) => host.fullName === name);

export const hostName = (name) => hostCalled(name)?.name ?? name;
export const networkName = (name) => name || "shared network";
export const clientState = ({ problem, through }) => problem || (through ? `connected to ${hostName(through)}` : "not connected");

export function Clients() {
  const found = state.cluster.clients.filter(({ name, address, network }) => isMatch(`${name} ${address} ${network}`));
  return found.length > 0 && h("section", { "aria-labelledby": "clients-title" },
    h("h2", { id: "clients-title" }, "VPN clients"),
    h("div", { id: "clients" }, found.map((client) => h(Client, { key: client.id, client }))));
}

function Client({ client }) {
  const text = `${client.address}, ${clientState(client)}`;
  const level = client.problem ? "warned" : !client.through && "away";
  return h("div", { class: classes("host", level, client.id === state.selectedHost && "selected") },
    h(HostButton, { host: client, title: text }, h("small", {}, text)));
}

export function PortsAndGateways() {
  const { ports, gateways } = state.cluster;
  const rows = [
    ...ports.filter(({ port, name }) => isMatch(`port ${port} ${name}`))
      .map((port) => h(Port, { key: `${port.port} ${port.name}`, ...port })),
    ...gateways.filter(({ subnet, network, hosts }) => isMatch(`${subnet} ${network} ${hosts.join(" ")}`))
      .map((gateway) => h(Gateway, { key: `${gateway.subnet} ${gateway.network}`, ...gateway })),
  ];
  return rows.length > 0 && h("section", { "aria-labelledby": "routes-title" },
    h("h2", { id: "routes-title" }, "Published ports and egress gateways"),
    h("table", { id: "routes" }, rows));
}

function Row({ title, note, problem, children }) {
  return h("tr", {},
    h("th", { scope: "row" }, title, " ", h("small", {}, note)),
    h("td", {}, h("div", { class: "chips" }, children, problem && h("span", { class: "bad" }, problem))));
}

function Port({ port, name, containers, problem }) {
  const addresses = new Set(containers.map((backend) => backend.split(":")[0]));
  const backends = state.cluster.containers.filter((one) => one.addresses.some((address) => addresses.has(address)));
  return h(Row, { title: `Port ${port}`, note: `of all hosts → ${name}`, problem },
    backends.map((container) => h(Chip, { key: container.key, container, withHost: true })));
}

function Gateway({ subnet, network, hosts, through, problems }) {
  return h(Row, { title: capitalized(subnet), note: `← ${networkName(network)}`, problem: !through && "packets are dropped" },
    hosts.map((name) => {
      const host = hostCalled(name);
      const problem = Object.hasOwn(problems, name) ? problems[name] : "";
      const isDrained = host?.drained && host.state !== "unreachable";
      const level = problem && !isDrained ? "not-ready" : name === through ? "used" : "spare";
      return h("button", { key: name, class: `chip ${level}`, onClick: (event) => select({ host: host?.id }, event) },
        hostName(name), h("small", {}, ` ${problem || (name === through ? "in use" : "on standby")}`));
    }));
}
