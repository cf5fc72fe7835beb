// Turns the daemon's sections (docs/dev/formats.md) into hosts, paths, containers and problems that refer to each other.

const PATH_STATES = ["broken", "slower", "relayed", "works"]; // worst first
const HIGH_LOSS = 0.15; // the share of lost packets that `tulle status` reports

const compareText = new Intl.Collator("en", { numeric: true }).compare;
const byName = (one, other) => compareText(one.name, other.name);

export const byState = (one, other) => PATH_STATES.indexOf(one.state) - PATH_STATES.indexOf(other.state);
export const isConnected = (host) => host.state === "here" || host.state === "connected";
export const otherEnd = (path, host) => path.ends[path.ends[0] === host ? 1 : 0];
export const pathBetween = (one, other) => one.paths.find((path) => otherEnd(path, one).id === other.id);

export function clusterOf(sections) {
  const hosts = hostsOf(sections);
  const paths = pathsOf(hosts, sections);
  const networks = sections.networks.map(networkOf);
  const readiness = new Map([
    ...sections.drained.map((address) => [address, "drained"]),
    ...sections.unhealthy.map((address) => [address, "not ready"]),
  ]);
  for (const host of hosts) {
    const isCutOff = host.state === "unreachable" || pathBetween(host, hosts[0])?.state === "broken";
    const troubleOf = (addresses) => (isCutOff ? "unreachable" : addresses.map((one) => readiness.get(one)).find(Boolean));
    host.containers = sections[host.number].containers
      .map((row) => containerOf(row, host, networks, sections.domain, troubleOf))
      .sort(byName);
  }
  return {
    hosts, paths, networks,
    containers: hosts.flatMap((host) => host.containers),
    problems: [...cutOffProblems(hosts), ...hostProblems(hosts, sections), ...pathProblems(paths.filter(isToBlame))],
    clients: sections.clients.map((client) => ({ ...client, id: `client ${client.name} ${client.address}` })),
    ports: sections.ports,
    gateways: sections.gateways,
    openness: sections.open,
  };
}

// The known facts on which a trace between two containers depends, as a string. If it changes, the trace is out of date.
export function conditionsBetween(source, target) {
  const ends = [source, target].map(({ key, addresses, rules, trouble, host }) => [key, addresses, rules, trouble, host.state]);
  return JSON.stringify([ends, pathBetween(source.host, target.host)?.state === "broken"]);
}

// --- hosts and paths

// The host that serves the page comes first.
function hostsOf(sections) {
  const domain = commonDomain(sections.hosts.map((host) => host.name));
  return sections.hosts
    .map((host) => ({ ...host, fullName: host.name, name: host.name.slice(0, host.name.length - domain.length), paths: [] }))
    .sort((one, other) => (other.state === "here") - (one.state === "here") || byName(one, other));
}

// ".example.net" if the names of all hosts end with it.
function commonDomain([first, ...others]) {
  for (let dot = first.indexOf("."); dot > 0 && others.length; dot = first.indexOf(".", dot + 1)) {
    const domain = first.slice(dot);
    if (others.every((name) => name.endsWith(domain) && name.length > domain.length)) return domain;
  }
  return "";
}

function pathsOf(hosts, sections) {
  const numbered = new Map(hosts.map((host) => [host.number, host]));
  const paths = new Map();
  for (const host of hosts) {
    for (const [number, transport, encrypted, rtt, loss, reason, via, traffic = 0] of sections[host.number].paths) {
      if (!numbered.has(number)) continue;
      const key = `${Math.min(host.number, number)} ${Math.max(host.number, number)}`;
      const state = transport === "" ? (via ? "relayed" : "broken") : reason ? "slower" : "works";
      const path = { key, ends: [host, numbered.get(number)], state, transport, encrypted, rtt, loss, reason, via, traffic };
      paths.set(key, paths.has(key) ? merged(paths.get(key), path) : path);
    }
  }
  for (const path of paths.values()) for (const host of path.ends) host.paths.push(path);
  return [...paths.values()];
}

// Both ends report a path, and the worse report applies.
function merged(first, second) {
  return {
    ...(byState(second, first) < 0 ? second : first),
    ends: first.ends,
    rtt: first.rtt ?? second.rtt,
    loss: (second.loss ?? -1) > (first.loss ?? -1) ? second.loss : first.loss,
    traffic: Math.max(first.traffic, second.traffic),
  };
}

// --- networks and containers

const numeric = (address) => address.split(".").reduce((sum, byte) => sum * 256 + Number(byte), 0);

// The first network is the shared one, which has no name. `colour` selects one of the colours in map.css.
function networkOf({ name, subnet, internal }, index) {
  const [address, prefixLength] = subnet.split("/");
  const first = numeric(address), end = first + 2 ** (32 - prefixLength);
  return {
    name: name || "Shared network", subnet, internal,
    isShared: index === 0,
    colour: index && 1 + ((index - 1) % 6),
    zone: `.${name.toLowerCase().replace(/[^a-z0-9_-]+/g, "-")}`,
    contains: (number) => number >= first && number < end,
  };
}

// `trouble` is "not ready", "drained", "unreachable" or undefined. `words` is what the search looks at.
function containerOf([id, fullName, addresses, image = "", names = [], rules = "", refused = 0], host, all, domain, troubleOf) {
  const addressOn = new Map(), networks = [];
  for (const address of addresses.filter((one) => !one.includes(":"))) { // the IPv4 address tells the network
    const number = numeric(address);
    const network = all.find((one) => !one.isShared && one.contains(number)) ?? all[0];
    if (!addressOn.has(network.name)) networks.push(network);
    addressOn.set(network.name, address);
  }
  if (!networks.length) networks.push(all[0]);
  const [{ isShared, zone }] = networks;
  return {
    key: `${host.id} ${id}`,
    name: !isShared && fullName.endsWith(zone) ? fullName.slice(0, -zone.length) : fullName,
    otherNames: names.filter((name) => name !== fullName),
    trouble: troubleOf(addresses),
    words: [fullName, ...names.map((name) => `${name}.${domain}`), image, host.fullName, ...addresses,
      ...networks.map(({ name }) => name)].join(" "),
    addresses, addressOn, image, rules, refused, host, networks,
  };
}

// --- problems: each has a `key`, `text`, `code` and `severity`, and the `hosts` or the `paths` that have it

// The page reports a host that is cut off by itself: the daemon does so only after its connections have timed out,
// which takes many seconds.
function cutOffProblems([here, ...others]) {
  const isCutOff = (host) => (host.state === "unreachable" || host.suspect) && pathBetween(host, here)?.state === "broken";
  return others.filter(isCutOff).map(({ id, name }) => ({
    key: id, text: `${name} is unreachable; check that it is up and connected`, code: "host-unreachable", severity: "error", hosts: [],
  }));
}

// Whether a path's trouble is worth reporting. It is not if the host at one end does not respond at all.
const isToBlame = ({ ends }) => !ends.some((host) => host.suspect || (host.state === "unreachable" && host.unknown));

function hostProblems(hosts, sections) {
  const problems = new Map();
  for (const host of hosts) {
    const { problems: texts, codes } = sections[host.number];
    texts.forEach((text, index) => {
      const key = text.replace(/ \([^()]*\)/g, ""); // hosts may give other details of the same problem
      const [code, severity] = codes[index] ?? ["", "error"];
      if (!problems.has(key)) problems.set(key, { key, text, code, severity, hosts: [] });
      problems.get(key).hosts.push(host);
    });
  }
  return problems.values();
}

// One problem for each reason, however many paths it affects.
function pathProblems(paths) {
  const problems = new Map();
  for (const path of paths) {
    const [text, code, severity] = problemOf(path);
    if (!text) continue;
    if (!problems.has(text)) problems.set(text, { key: text, text, code, severity, paths: [] });
    problems.get(text).paths.push(path);
  }
  return problems.values();
}

function problemOf({ state, loss, transport, reason }) {
  if (state === "broken") return [`no container traffic${reason ? `: ${reason}` : ""}`, "path-blocked", "error"];
  if (loss >= HIGH_LOSS) return ["the underlay between them loses many packets", "packet-loss", "warning"];
  if (state === "slower") return [`uses ${transport}, which is slower; ${reason}`, "transport-degraded", "warning"];
  return [];
}
