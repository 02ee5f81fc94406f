// Asks for name and password. The token that comes back is kept in memory, so a reload asks again.

import { act, field, paragraphs } from "./act.js";
import { session } from "./api.js";
import { h } from "./dom.js";

async function ask(expired) {
  const name = h("input", { autocomplete: "username", required: true, value: session.user });
  const password = h("input", { type: "password", autocomplete: "current-password", required: true, onfocus: () => password.select() });
  const content = [paragraphs(expired ? "The session has expired." : "This server requires authentication."), field("Name", name), field("Password", password)];
  const read = () => session.enter(name.value, password.value).then(() => ({ done: "" }));
  const needless = new AbortController();
  document.addEventListener("unguarded", () => needless.abort(), { signal: needless.signal });
  const entered = await act("Log in", { content, action: "Log in", read, retry: password }, { until: needless.signal });
  if (needless.signal.aborted) session.leave();
  else if (!entered) throw new Error("Log in to see this.");
  needless.abort();
  document.dispatchEvent(new Event("session"));
}

session.ask = ask;
