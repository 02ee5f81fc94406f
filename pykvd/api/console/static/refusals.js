// The server's refusals in plain words, each with the next step.

const QUORUM = "Start the members that are down; the banner above the page names them.";

/** By a part of the server's text. */
const WORDS = {
  "has been compacted": "That part of the history is compacted. Choose a later time or revision.",
  "future revision": "That is a future revision. Choose an earlier one.",
  "database space exceeded": "The store is full. The Cluster page says how to free space.",
  "request is too large": "This is more than the server takes in one request. Make it smaller, or raise --max-request-bytes.",
  "lease not found": "The lease has ended. Choose another lease, or none.",
  "too large lease TTL": "The TTL is too long. Enter a shorter one.",
  "no leader": `The cluster has no leader, as without a quorum. ${QUORUM}`,
  "request timed out": `The cluster did not answer in time, as without a quorum. ${QUORUM}`,
  "unhealthy cluster": `Too few members would be working for a quorum. ${QUORUM} If all run, try again in a few seconds.`,
  "not enough started members": "Too few members would be started for a quorum. First start or remove those that were added.",
  "not supported for learner": "This member is a learner, which serves no clients until it is promoted. Open the console of a voting member.",
  "in sync with leader": "The learner has not caught up. Start it, and try again when its lag is 0.",
  "too many learner": "The cluster has as many learners as it may. Promote or remove one first.",
  "URLs already exists": "A member has this peer URL already. Enter another one, or remove that member first.",
  "member URLs are invalid": "That is not a peer URL. Enter one such as http://10.0.0.4:2380.",
  "name already exists": "That name exists already. Enter another one.",
  "invalid auth management": "While authentication is enabled, the user root must exist and keep the role root. Disable authentication first.",
};

export function explain(reason, user) {
  if (reason === "etcdserver: permission denied") return `The roles of ${user || "this user"} do not allow this. The Access page shows what they allow.`;
  const known = Object.keys(WORDS).find((part) => reason.includes(part));
  return known ? WORDS[known] : reason.replace(/^(?:etcdserver|pykvd): (.)(.*?)\.?$/s, (_, first, rest) => `${first.toUpperCase()}${rest}.`);
}

/** Why a revision cannot be read, if one of the `restores` has skipped it. */
export function lostInRestore(restores = [], revision) {
  const found = restores.find((each) => Number(each.backup_revision) < revision && revision < Number(each.revision));
  return found && `Revision ${revision} was lost when the store was recovered from revision ${found.backup_revision} as revision ${found.revision}.`;
}
