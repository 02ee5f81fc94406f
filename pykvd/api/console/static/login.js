// Asks for name and password. The token that comes back is kept in memory, so a reload asks again.

import { session } from "./api.js";
import { button, dialog, failure, h, replace } from "./dom.js";

async function ask(expired) {
  const asking = new AbortController();
  const entered = await dialog("Log in", (close) => {
    const goOnWithout = () => {
      session.leave();
      close(true);
    };
    document.addEventListener("unguarded", goOnWithout, { signal: asking.signal });
    const name = h("input", { autocomplete: "username", autofocus: true, required: true, value: session.user });
    const password = h("input", { type: "password", autocomplete: "current-password", required: true });
    const told = h("div", {}, h("p", {}, expired ? "The session has expired." : "This server requires authentication."));
    const send = async (event) => {
      event.preventDefault();
      try {
        await session.enter(name.value, password.value);
        close(true);
      } catch (error) {
        replace(told, failure(error));
        password.select();
      }
    };
    return h(
      "form",
      { onsubmit: send },
      told,
      h("label", { class: "field" }, "Name", name),
      h("label", { class: "field" }, "Password", password),
      h("footer", {}, button("Log in", undefined, { kind: "primary", type: "submit" })),
    );
  });
  asking.abort();
  if (!entered) throw new Error("Log in to see this.");
  document.dispatchEvent(new Event("session"));
}

session.ask = ask;
