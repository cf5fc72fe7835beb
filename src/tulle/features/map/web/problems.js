// The problems of all hosts and paths, with the codes and severities of `tulle status`.

import { isConnected, otherEnd } from "./cluster.js";
import { h } from "./preact.js";
import { state } from "./state.js";
import { count, Message, someOf } from "./text.js";

const SEVERITIES = ["error", "warning", "info"]; // worst first

const severityOf = ({ severity }) => (SEVERITIES.includes(severity) ? severity : "error");

export const worstSeverity = (problems) => SEVERITIES.find((one) => problems.map(severityOf).includes(one));

export function Problems() {
  const { problems, openness } = state.cluster;
  return [
    openness && h("p", { id: "open" }, h(Message, { text: openness })),
    h("section", { id: "problems", "aria-label": "Problems", class: worstSeverity(problems), hidden: !problems.length },
      h("ul", {}, problems.map((problem) => h(Problem, { key: problem.key, problem })))),
  ];
}

function Problem({ problem }) {
  const where = problem.paths ? endsOf(problem.paths) : hostsOf(problem);
  return h("li", { class: severityOf(problem) },
    where && [h("b", {}, where), ": "],
    h(Message, { text: problem.text }),
    problem.code && h("small", { class: "quiet" }, ` [${problem.code}]`));
}

// What most hosts report is a problem of the cluster, not of these hosts.
const hostsOf = ({ hosts }) => (hosts.length > state.cluster.hosts.filter(isConnected).length / 2 ? "" : someOf(hosts));

function endsOf(paths) {
  const common = paths[0].ends.find((host) => paths.every((path) => path.ends.includes(host)));
  if (!common) return count(paths.length, "connection");
  return `${common.name} – ${someOf(paths.map((path) => otherEnd(path, common)))}`;
}
