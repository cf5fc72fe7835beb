// The page of `tulle map`. Everything on it is a function of one `state`, which only state.js changes. Preact renders
// it and touches only the elements that differ, so the focus, typed or selected text and clicks survive an update.

import { Containers } from "./containers.js";
import { followDaemon } from "./daemon.js";
import { Details } from "./details.js";
import { Header, title } from "./header.js";
import { Hosts } from "./hosts.js";
import { Clients, PortsAndGateways } from "./ingress_egress.js";
import { h, render } from "./preact.js";
import { Problems } from "./problems.js";
import { goBack, isSearching, onChange, setOutage, setSections, state } from "./state.js";

function Page() {
  // Matches come first, where the user sees them without scrolling.
  const parts = isSearching()
    ? { Containers, Clients, PortsAndGateways, Hosts, Problems }
    : { Problems, Hosts, Clients, PortsAndGateways, Containers };
  return [
    h(Header),
    state.cluster && h("div", { id: "columns", class: state.outage && "outdated" },
      h("main", {}, Object.entries(parts).map(([key, part]) => h(part, { key }))),
      h(Details)),
  ];
}

function show() {
  document.title = title();
  render(h(Page), document.getElementById("page"));
}

onChange(show);
show();
addEventListener("keydown", (event) => event.key === "Escape" && goBack());
setInterval(show, 30_000); // for texts such as "5 minutes ago"
followDaemon(setSections, setOutage);
