// This node's current decision, from GET /explain.
// A standby's reason is what it would log in an election, so it is reworded as a prediction.
function candidateText({leads, could_lead, outranked, obstacle, host_defects, reason}) {
  if (leads) return "holds the leader lock";
  if (could_lead) return "can take over" + (host_defects ? `, but its host is unfit: ${listed(host_defects)}` : "");
  const [text, hint] = reason.text.split("; hint: ");
  const cause = summary?.pause ? "maintenance mode is on" : obstacle || text.replace(/^[^:]*(healthiest node|leader race)[^:]*: /, "");
  // A hint can recommend a failover with data loss, which is wrong while there is a leader.
  const remedy = hint && summary && !summary.members.some(isLeader) ? `; hint: ${hint}` : "";
  return `${outranked ? "ranks below another member" : "would not take over"}: ${cause}${remedy}`;
}
function renderDecision(explanation) {
  if (!explanation.members) { setText("decision", explanation.error || "no explanation"); return; }
  const decision = explanation.decision;
  const next = explanation.next_leader && (explanation.next_leader.length ? explanation.next_leader.join(" or ") + " would become the leader." : "No member could take over.");
  const lease = explanation.lease && (explanation.lease.must_expire ? `The leader's lease would have to expire first: ${explanation.lease.why}.`
    : "The leader's lease would not have to expire first.");
  const outcome = explanation.next_leader && explanation.obstacle
    ? [`No member could take over if the leader's machine failed: ${explanation.obstacle}.`] : [next, lease];
  setText("decision", [...outcome, !explanation.next_leader && decision?.reason.text].filter(Boolean).join(" "));
  $("candidates").replaceChildren(...explanation.members.map((member) => {
    const row = element("tr");
    const name = element("th", member.name + (member.leads ? " (leader)" : ""));
    name.scope = "row";
    const isEligible = member.could_lead || member.outranked;
    row.append(name, element("td", isEligible ? "yes" : "no", isEligible ? "good" : "bad"));
    row.append(element("td", candidateText(member)));
    return row;
  }));
  $("facts").replaceChildren(...(explanation.facts || []).map((fact) => {
    const row = element("tr");
    const value = typeof fact.value === "string" ? fact.value : JSON.stringify(fact.value);
    row.append(element("td", fact.name), element("td", value), element("td", age(fact.age_ms)));
    return row;
  }));
}
