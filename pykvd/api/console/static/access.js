// Users and roles, and a check of what a user may do.

import { call, session } from "./api.js";
import { fromText, prefixEnd, show, toBase64 } from "./bytes.js";
import { button, dialog, failure, h, replace, tell } from "./dom.js";
import { View } from "./freshness.js";
import { may, rangesOf } from "./permissions.js";

const ENDLESS = (end) => end.length === 1 && end[0] === 0;

/** A range in words. */
function words([start, end]) {
  if (!end.length) return show(start);
  if (ENDLESS(end)) return start.length <= 1 && !start[0] ? "all keys" : `${show(start)} and all later keys`;
  return show(prefixEnd(start)) === show(end) ? `${show(start)}*` : `${show(start)} to ${show(end)}`;
}

/** What ranges allow, in words: `[[words, range, "read and write"]]`. */
function allowed({ read, write }) {
  const lines = new Map();
  for (const [kind, ranges] of [["read", read], ["write", write]]) {
    for (const range of ranges) {
      const told = words(range);
      const [, kinds] = lines.get(told) ?? [range, []];
      if (!kinds.includes(kind)) kinds.push(kind);
      lines.set(told, [range, kinds]);
    }
  }
  return [...lines].map(([told, [range, kinds]]) => [told, range, kinds.join(" and ")]);
}

/** A form in a dialog: `fields` are inputs by label; `send` gets their values. */
const ask = (title, fields, action, send, texts = []) =>
  dialog(title, (close) => {
    const told = h("div", {});
    const submit = async (event) => {
      event.preventDefault();
      try {
        await send(...fields.map(([, input]) => (input.type === "checkbox" ? input.checked : input.value)));
        close(true);
        tell("Done.");
      } catch (error) {
        replace(told, failure(error));
      }
    };
    return h(
      "form",
      { onsubmit: submit },
      texts.map((text) => h("p", {}, text)),
      told,
      fields.map(([label, input]) => h("label", { class: "field" }, label, input)),
      h("footer", {}, button("Cancel", () => close()), button(action, undefined, { type: "submit", kind: "primary" })),
    );
  });

const text = (more = {}) => h("input", { required: true, ...more });
const secret = () => text({ type: "password", autocomplete: "new-password" });
const choice = (names) => h("select", {}, names.map((name) => h("option", { value: [name].flat().at(-1) }, [name].flat()[0])));

export function mount(root) {
  const controller = new AbortController();
  const body = h("div", {});
  replace(root, h("div", { class: "sheet" }, h("h1", {}, "Users and roles"), body));

  async function read(signal) {
    const status = await call("auth/status", {}, { signal }).catch((error) => (session.user ? { enabled: true } : Promise.reject(error)));
    let users;
    let roles;
    try {
      [users = [], roles = []] = await Promise.all([
        call("auth/user/list", {}, { signal }).then((reply) => reply.users),
        call("auth/role/list", {}, { signal }).then((reply) => reply.roles),
      ]);
    } catch (error) {
      if (error.status !== 403) throw error;
      // Without the role root a user sees itself.
      const own = (await call("auth/user/get", { name: session.user }, { signal })).roles ?? [];
      [users, roles] = [[session.user], own];
    }
    const rolesOf = new Map(await Promise.all(users.map(async (name) => [name, (await call("auth/user/get", { name }, { signal })).roles ?? []])));
    const rangesFor = new Map(await Promise.all(roles.map(async (role) => [role, rangesOf((await call("auth/role/get", { role }, { signal })).perm)])));
    draw(Boolean(status.enabled), rolesOf, rangesFor);
  }

  const fail = (error) => replace(body, failure(error));
  const view = new View({ signal: controller.signal, read, fail });
  const refresh = () => view.refresh();
  const again = (done) => done && refresh();

  function draw(enabled, users, roles) {
    const admin = !enabled || (users.get(session.user) ?? []).includes("root");
    replace(
      body,
      state(enabled, users, admin),
      users.size > 0 && question(users, roles),
      h("h2", {}, "Users"),
      users.size ? h("div", { class: "cards" }, [...users].map(([name, own]) => userCard(name, own, [...roles.keys()], admin))) : h("p", { class: "note" }, "There are none."),
      admin && h("div", { class: "actions" }, button("Add a user …", () => ask("Add a user", [["Name", text({ autofocus: true })], ["Password", secret()]], "Add", (name, password) => call("auth/user/add", { name, password })).then(again), { symbol: "plus" })),
      h("h2", {}, "Roles"),
      roles.size ? h("div", { class: "cards" }, [...roles].map(([name, ranges]) => roleCard(name, ranges, admin))) : h("p", { class: "note" }, "There are none."),
      admin && h("div", { class: "actions" }, button("Add a role …", () => ask("Add a role", [["Name", text({ autofocus: true })]], "Add", (name) => call("auth/role/add", { name })).then(again), { symbol: "plus" })),
    );
  }

  function state(enabled, users, admin) {
    if (enabled) {
      return h(
        "div",
        { class: "line" },
        h("p", {}, "Users have to log in, and may do what their roles allow."),
        admin && button("Disable authentication …", () => ask("Disable authentication?", [], "Disable", () => call("auth/disable"), ["Users and roles stay, but no client has to log in any more."]).then(again)),
      );
    }
    const ready = (users.get("root") ?? []).includes("root");
    return h(
      "div",
      {},
      h("p", {}, "Authentication is disabled: every client that reaches the server may do everything."),
      ready
        ? button("Enable authentication …", () => ask("Enable authentication?", [], "Enable", () => call("auth/enable"), ["From now on every client needs a name and a password, this page too. Be sure that you know the password of root."]).then(again))
        : h("p", { class: "note" }, "To change that, add a user root and grant it the role root first."),
    );
  }

  function userCard(name, own, all, admin) {
    const others = all.concat(all.includes("root") ? [] : ["root"]).filter((role) => !own.includes(role));
    return h(
      "section",
      { class: "card", "aria-label": name },
      h("h3", {}, name),
      own.length
        ? h("ul", { class: "links" }, own.map((role) => h("li", { class: "line" }, role, admin && button(`Revoke ${role} from ${name}`, () => call("auth/user/revoke", { name, role }).then(refresh).catch(fail), { symbol: "close", quiet: true }))))
        : h("p", { class: "note" }, "no roles"),
      admin &&
        h(
          "div",
          { class: "actions" },
          others.length > 0 && button("Grant a role …", () => ask(`Grant ${name} a role`, [["Role", choice(others)]], "Grant", (role) => call("auth/user/grant", { user: name, role })).then(again)),
          button("Password …", () => ask(`New password for ${name}`, [["Password", secret()]], "Change", (password) => call("auth/user/changepw", { name, password })).then(again)),
          button("Delete …", () => ask(`Delete the user ${name}?`, [], "Delete", () => call("auth/user/delete", { name }), ["Clients that are logged in as this user lose access."]).then(again)),
        ),
    );
  }

  function roleCard(name, permissions, admin) {
    const lines = allowed(permissions);
    const grant = (key, prefix, permType) => {
      const start = fromText(key);
      const all = prefix && !start.length;
      const range = all ? [new Uint8Array(1), new Uint8Array(1)] : [start, prefix ? prefixEnd(start) : new Uint8Array()];
      return call("auth/role/grant", { name, perm: { permType, key: toBase64(range[0]), range_end: toBase64(range[1]) } });
    };
    return h(
      "section",
      { class: "card", "aria-label": name },
      h("h3", {}, name),
      name === "root"
        ? h("p", { class: "note" }, "may do everything")
        : lines.length
          ? h("ul", { class: "links" }, lines.map(([told, range, kinds]) => h("li", { class: "line" }, h("span", { class: "note" }, kinds), h("code", {}, told), admin && button(`Revoke ${told} from ${name}`, () => call("auth/role/revoke", { role: name, key: toBase64(range[0]), range_end: toBase64(range[1]) }).then(refresh).catch(fail), { symbol: "close", quiet: true }))))
          : h("p", { class: "note" }, "no permissions yet"),
      admin &&
        name !== "root" &&
        h(
          "div",
          { class: "actions" },
          button("Allow …", () => {
            const prefix = h("input", { type: "checkbox", checked: true });
            ask(`What may ${name} do?`, [["Key or prefix", h("input", { autofocus: true })], ["All keys with this prefix ", prefix], ["Permission", choice([["read", "READ"], ["write", "WRITE"], ["read and write", "READWRITE"]])]], "Allow", grant).then(again);
          }),
          button("Delete …", () => ask(`Delete the role ${name}?`, [], "Delete", () => call("auth/role/delete", { role: name }), ["It is revoked from all users."]).then(again)),
        ),
    );
  }

  document.addEventListener("session", refresh, { signal: controller.signal });
  refresh();
  return { update() {}, stop: () => controller.abort() };
}

/** "What may alice do with /app/x?", answered as it is typed. */
function question(users, roles) {
  const who = choice([...users.keys()]);
  const key = h("input", { placeholder: "/app/config", "aria-label": "Key", spellcheck: "false" });
  const answer = h("p", { role: "status", class: "answer" });
  const look = () => {
    const own = users.get(who.value) ?? [];
    if (own.includes("root")) {
      answer.textContent = `${who.value} may do everything: it has the role root.`;
      return;
    }
    const path = fromText(key.value);
    const by = (kind) => own.filter((role) => roles.has(role) && may({ root: false, ...roles.get(role) }, kind, path));
    if (!path.length) {
      const known = own.map((role) => roles.get(role)).filter(Boolean);
      const ranges = { read: known.flatMap(({ read }) => read), write: known.flatMap(({ write }) => write) };
      const all = allowed(ranges).map(([told, , kinds]) => `${kinds} ${told}`);
      answer.textContent = all.length ? `${who.value} may ${all.join(", ")}.` : `${who.value} may do nothing.`;
      return;
    }
    const told = ["read", "write"].map((kind) => (by(kind).length ? `may ${kind} it (by ${by(kind).join(", ")})` : `may not ${kind} it`));
    answer.textContent = `${who.value} ${told.join(" and ")}.`;
  };
  who.addEventListener("change", look);
  key.addEventListener("input", look);
  look();
  return h("section", { class: "card question" }, h("div", { class: "line" }, h("label", {}, "What may ", who), h("label", {}, " do with ", key), "?"), answer);
}
