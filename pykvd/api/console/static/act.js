// The one way to act: a dialog that checks its fields, waits visibly, acts once, and tells the outcome.
//
// A dialog shows one step at a time: `{content, action, kind, read, write, back, notice, ready, retry}`.
// The button `action` runs `read`, or `write` if it changes the store; a step without `content` runs at once.
// Both get `{signal, say}`: the signal is aborted when the dialog closes, and `say` shows progress. They
// return the next step, or the outcome `{done, value}`: a message and the dialog's result. Either may have an
// `offer`, a button that takes the write back, which stays on the page until the next change is made.
// An error leaves the step as it is. `notice` tells of a conflict, `back` is the step before, `ready()`
// enables the button, and `retry` is a field to return to after an error.

import { announce, isUncertain, session } from "./api.js";
import { button, failure, h, offer, replace, tell } from "./dom.js";
import { count } from "./format.js";

/** After a refused write the buttons pause this long, so that a repeated press cannot answer what is unread. */
const SETTLE_MS = 600;
const UNCERTAIN = " The change may have been made nevertheless; it is safe to try again.";
const REPEATED = " The earlier attempt, whose reply was lost, may have made the change.";
const DISCARD = ["Discard your changes?", "They are not saved.", "Keep editing", "Discard"];
const LEAVE = ["Stop waiting?", "Your changes may still be saved, if the request has been sent. Otherwise they are lost.", "Keep waiting", "Stop waiting"];

/** A modal dialog that resolves to what `close` gets. Escape closes it if `mayClose(signal)` agrees; aborting `until` does too. */
function dialog(title, body, { wide, until, mayClose = () => true }) {
  return new Promise((resolve) => {
    const element = h("dialog", { class: wide && "wide", "aria-label": title });
    const open = new AbortController();
    const close = (result) => {
      resolve(result);
      open.abort();
      element.close();
      element.remove();
    };
    const cancel = async (event) => {
      event.preventDefault();
      if (await mayClose(open.signal)) close();
    };
    // Browsers ignore a refusal of "cancel" at the second Escape in a row, so the key is handled too.
    element.addEventListener("keydown", (event) => event.key === "Escape" && cancel(event));
    // A file input sends "cancel" too, when its picker is closed.
    element.addEventListener("cancel", (event) => event.target === element && cancel(event));
    element.addEventListener("close", () => close());
    until?.addEventListener("abort", () => close(), { signal: open.signal });
    element.append(h("header", {}, h("h2", {}, title), button("Close", cancel, { symbol: "close", quiet: true })));
    document.body.append(element);
    element.showModal();
    body(element, { close, cancel, signal: open.signal });
  });
}

/** Say what is wrong with a field. Its `title` explains its `pattern`. */
function faultOf(input) {
  const name = input.ariaLabel ?? input.labels[0].firstChild.textContent.trim();
  return `${name && `${name}: `}${input.validity.patternMismatch ? input.title : input.validationMessage}`;
}

/**
 * Show a dialog that begins with the step `first`; resolves to the outcome's value, or to nothing if it is
 * cancelled. While `unsaved()` is true, leaving needs a confirmation. The event "written" follows each write.
 */
export function act(title, first, { unsaved = () => false, ...options } = {}) {
  let step = first;
  let isBusy = false;
  /** Whether the reply to a write was lost. A repeated write may then be refused because of the first. */
  let isInDoubt = false;
  const isWriting = () => isBusy && Boolean(step.write);

  async function mayClose(until) {
    if (unsaved()) {
      const [question, text, stay, leave] = isWriting() ? LEAVE : DISCARD;
      if (!(await act(question, { content: h("p", {}, text), harmless: stay, action: leave, kind: "danger", read: () => ({ done: "" }) }, { until }))) return false;
    }
    if (isWriting()) tell("A request that has been sent may still take effect; its outcome will be shown here.");
    return true;
  }

  function body(element, { close, cancel, signal }) {
    const notice = h("div");
    const fields = h("fieldset");
    const state = h("span", { class: "note", role: "status", tabindex: -1 });
    const footer = h("footer");
    const stop = button("Stop", cancel);
    let [harmless, go, settling] = [null, null, 0];
    const enable = () => go && (go.disabled = isBusy || step.ready?.() === false);
    const submit = (event) => {
      event.preventDefault();
      const invalid = fields.querySelector(":is(input, select):invalid");
      if (!invalid) return run();
      replace(notice, failure({ message: faultOf(invalid) }));
      invalid.focus();
    };
    element.append(h("form", { novalidate: true, onsubmit: submit, oninput: enable }, notice, fields, footer));
    addEventListener("beforeunload", (event) => (unsaved() || isWriting()) && event.preventDefault(), { signal });

    function settle(isOn = true) {
      clearTimeout(settling);
      settling = isOn && setTimeout(() => settle(false), SETTLE_MS);
      for (const each of footer.querySelectorAll("button")) each.ariaDisabled = isOn || null;
    }

    // The second half of a double click was not meant for the button that is now below the pointer.
    const ignoreRepeat = (event) => {
      if (!settling && event.detail < 2) return;
      event.preventDefault();
      event.stopPropagation();
      if (settling) settle();
    };
    for (const type of ["mousedown", "click"]) footer.addEventListener(type, ignoreRepeat, { capture: true });

    function show(next, message = next.notice) {
      if (next !== step || !fields.firstChild) replace(fields, next.content);
      [step, isBusy, fields.disabled] = [next, false, false];
      harmless = step.back ? button("Back", () => show(step.back)) : step.action && button(step.harmless ?? "Cancel", cancel);
      go = step.action && button(step.action, undefined, { type: "submit", kind: step.kind ?? "primary" });
      replace(notice, message && failure({ message }));
      replace(footer, replace(state), harmless, go);
      enable();
      const field = message ? step.retry : fields.querySelector(":is(input, select, textarea):enabled");
      (field || harmless || element.querySelector("button")).focus();
      // In a long dialog the focus has scrolled to the buttons.
      if (message) notice.scrollIntoView({ block: "nearest" });
    }

    async function run() {
      if (isBusy) return;
      const { read, write } = step;
      const { user } = session;
      const say = (text) => (state.textContent = text);
      isBusy = true;
      say("Waiting for the server …");
      state.focus();
      fields.disabled = true;
      enable();
      if (harmless) harmless.replaceWith(stop);
      let [next, message] = [step, ""];
      try {
        next = await (write ?? read)({ signal, say });
        message = next.notice;
      } catch (error) {
        message = error === signal.reason ? "Stopped; nothing was written." : error.message;
        if (write && isUncertain(error)) [message, isInDoubt] = [message + UNCERTAIN, true];
        else if (isInDoubt) message += REPEATED;
      }
      if (write) announce("written");
      if ("done" in next) close(next.value ?? true);
      else if (!signal.aborted) {
        show(next, message);
        if (write && message) settle();
      }
      // An outcome that arrives after a logout is not for the next user.
      if (user && user !== session.user) return;
      if (write && !message && !next.action) offer();
      if (write && next.offer) offer(next.done ?? `${title}: ${message}`, next.offer);
      else if (next.done) tell(next.done);
      else if (write && signal.aborted) tell(message || "Done.");
    }

    show(first);
    if (!first.content) run();
  }

  return dialog(title, body, { ...options, mayClose });
}

/** How far a write of `total`, such as "200 keys", has come. What is `inDoubt` was sent, but no reply has arrived. */
export function stoppedAfter(done, inDoubt, total) {
  if (!done && !inDoubt) return "Nothing was written.";
  return `Stopped after ${count(done)} of ${total}${inDoubt ? `; ${count(inDoubt)} more may be written` : ""}.`;
}

export const paragraphs = (...texts) => texts.filter(Boolean).map((text) => h("p", {}, text));

export const field = (label, input) => h("label", { class: "field" }, label, input);

/** A field for a key, which `fromShown` reads. It explains \xNN, which a name such as C:\x86 has by chance. */
export function keyField(label, input) {
  const hint = h("small", { hidden: true }, "\\xNN stands for one byte; write \\x5c for a backslash.");
  input.addEventListener("input", () => (hint.hidden = !/\\x[0-9a-f]{2}/i.test(input.value)));
  input.spellcheck = false;
  return [field(label, input), hint];
}

/** Attributes of a field for a prefix, in which a typed `*` is hardly meant. */
export const PREFIX = { pattern: ".*[^*]", title: "Leave the * at the end out, or write \\x2a if it is a part of the name." };

/** Attributes of a field for a positive number that the API takes. */
export const NUMBER = { type: "number", min: 1, max: Number.MAX_SAFE_INTEGER };

/** Explain a change by `texts`, and on confirmation send `request()`. The server's reply proves `done`. */
export const confirm = (title, texts, action, request, done, kind = "danger") =>
  act(title, { content: paragraphs(...texts), action, kind, write: () => request().then(() => ({ done })) });
