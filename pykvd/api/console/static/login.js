// Logging in and out. The token is kept in memory, so a reload asks again.
//
// Events: "asking" when the server wants a login, "session" when one has begun or ended, and "forget"
// when nothing that a user has seen may remain.

import { act, field, paragraphs } from "./act.js";
import { announce, ApiError, session } from "./api.js";
import { h } from "./dom.js";

export function logOut() {
  announce("forget");
  session.leave();
  announce("session");
}

session.ask = async () => {
  const [earlier, address] = [session.user, location.hash];
  announce("asking");
  const name = h("input", { autocomplete: "username", required: true, value: earlier });
  const password = h("input", { type: "password", autocomplete: "current-password", required: true, onfocus: () => password.select() });
  const content = [paragraphs(earlier ? "The session has expired." : "This server requires authentication."), field("Name", name), field("Password", password)];
  const read = () => session.enter(name.value, password.value).then(() => ({ done: "" }));
  const needless = new AbortController();
  document.addEventListener("unguarded", () => needless.abort(), { signal: needless.signal });
  const entered = await act("Log in", { content, action: "Log in", read, retry: password }, { until: needless.signal });
  const isOpen = needless.signal.aborted;
  needless.abort();
  // Only the same user goes on at the same address and in open dialogs, unless anybody may see them now.
  if (isOpen || (entered && session.user === earlier)) history.replaceState(history.state, "", address);
  else if (earlier) announce("forget");
  if (!entered) session.leave();
  if (!entered && !isOpen) throw new ApiError(401, 0, "Log in to see this.");
  announce("session");
};
