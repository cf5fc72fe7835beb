// The trace between the two selected containers: its verdict, advice and steps, and the form to repeat it.

import { h } from "./preact.js";
import { editTraceForm, runTrace, select, state } from "./state.js";
import { Message } from "./text.js";

const STATUSES = ["problem", "note", "unknown", "ok"]; // of a step, most important first

export function Trace() {
  const { trace, selectedContainers: [, target] } = state;
  const { result, error } = trace;
  const isOutdated = result && trace.isOutdated;
  const steps = result?.steps ?? [];
  return [
    h("p", { id: "verdict", role: "status", class: isOutdated ? "old" : error || result?.reached === false ? "bad" : "" },
      error ? ["Trace failed: ", h(Message, { text: error })] : result ? verdict(trace, target, isOutdated) : "Sending packets …"),
    h(Form),
    h("div", { class: isOutdated ? "outdated" : "" },
      h("ul", { class: "advice" }, adviceOf(steps).map(([text, status]) => h("li", { class: status }, h(Message, { text })))),
      h("ol", {}, steps.map(({ place, detail, status, text }) => h("li", { class: status },
        h("b", {}, place), ` ${detail} `, h("span", {}, status === "problem" && h("strong", {}, "Failed: "), text))))),
  ];
}

function verdict({ port, udp, time, result: { reached, steps } }, target, isOutdated) {
  const subject = `${port && `${udp ? "UDP port" : "Port"} ${port} of `}${target.name}`;
  if (isOutdated) {
    return `This result is out of date. ${subject} was ${reached ? "" : "not "}reachable at ${time.toLocaleTimeString()}.`;
  }
  if (reached) return `${subject} is reachable.`;
  const failed = steps.find(({ status }) => status === "problem");
  return failed ? `${subject} is unreachable: the trace failed at ${failed.place}.`
    : `${subject} may be unreachable: the test is incomplete.`;
}

// Each piece of advice once, with the status of its step.
function adviceOf(steps) {
  const advised = STATUSES.flatMap((status) => steps.filter((step) => step.advice && step.status === status));
  return advised.filter((step, index) => advised.findIndex(({ advice }) => advice === step.advice) === index)
    .map(({ advice, status }) => [advice, status]);
}

function Form() {
  const { port, udp } = state.traceForm;
  const reverse = () => select({ containers: [...state.selectedContainers].reverse() });
  return h("form", { onSubmit: (event) => { event.preventDefault(); runTrace(); } },
    h("label", {}, "Port ", h("input", {
      id: "port", inputmode: "numeric", size: 5, value: port, onInput: (event) => editTraceForm({ port: event.target.value }),
    })),
    h("label", {}, h("input", {
      id: "udp", type: "checkbox", checked: udp, onChange: (event) => editTraceForm({ udp: event.target.checked }),
    }), " UDP"),
    h("button", { class: "action" }, "Trace again"),
    h("button", { class: "action", type: "button", onClick: reverse }, "Reverse direction"));
}
