// Users and roles, and a check of what a user may do.

import { act, confirm, field, PREFIX } from "./act.js";
import { between, call, isDenied, session } from "./api.js";
import { EMPTY, fromShown, isEnd, prefixEnd, prefixRange, show } from "./bytes.js";
import { button, failure, h, note, replace } from "./dom.js";
import { View } from "./freshness.js";
import { refill, some } from "./list.js";
import { may, rangesOf } from "./permissions.js";

const KINDS = { READ: "read", WRITE: "write", READWRITE: "read and write" };

/** A range in words. */
function words([start, end]) {
  if (!end.length) return show(start);
  if (isEnd(end)) return start.length <= 1 && !start[0] ? "all keys" : `${show(start)} and all later keys`;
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

/** A form in a dialog: `fields` are inputs by label; `send` and `done`, which gives the outcome's text, get their values. */
function ask(title, fields, action, send, done) {
  const values = () => Object.values(fields).map((input) => input.value);
  const write = () => send(...values()).then(() => ({ done: done(...values()) }));
  return act(title, { content: Object.entries(fields).map(([label, input]) => field(label, input)), action, write });
}

const text = (more = {}) => h("input", { required: true, ...more });
const secret = () => text({ type: "password", autocomplete: "new-password" });
const options = (names) => names.map((name) => h("option", { value: name, "data-key": name }, name));
const readRole = async (role, signal) => rangesOf((await call("auth/role/get", { role }, { signal })).perm);

/** Add a right to a role. The server would replace the role's right to the same keys, so both are sent together. */
function allow(name) {
  const key = text(PREFIX);
  const prefix = h("input", { type: "checkbox", checked: true });
  const all = h("input", { type: "checkbox", onchange: () => (key.disabled = prefix.disabled = all.checked) });
  const kind = h("select", {}, Object.entries(KINDS).map(([value, title]) => h("option", { value }, title)));
  const write = async ({ signal }) => {
    const start = all.checked ? EMPTY : fromShown(key.value);
    const range = all.checked || prefix.checked ? prefixRange(start) : [start, EMPTY];
    const [, , before] = allowed(await readRole(name, signal)).find(([told]) => told === words(range)) ?? [];
    const permType = before && before !== KINDS[kind.value] ? "READWRITE" : kind.value;
    await call("auth/role/grant", { name, perm: { permType, ...between(...range) } });
    return { done: `${name} may now ${KINDS[permType]} ${words(range)}.` };
  };
  const content = [
    field("Key or prefix", key),
    field("All keys with this prefix ", prefix),
    field("Instead, all keys of the store ", all),
    field("Permission ", kind),
    note("The role keeps the rights that it has. To narrow one, revoke it first."),
  ];
  return act(`What may ${name} do?`, { content, action: "Allow", write });
}

/** A role or permission in a card; with `revoke` it has a button that asks first. */
const held = (what, owner, content, revoke) =>
  h(
    "li",
    { class: "line", "data-key": what },
    content,
    revoke && button(`Revoke ${what} from ${owner}`, () => confirm(`Revoke ${what} from ${owner}?`, [revoke.effect], "Revoke", revoke.send, `${what} is revoked from ${owner}.`), { symbol: "close", quiet: true }),
  );

const card = (name, ...content) => h("section", { class: "card", "aria-label": name, "data-key": name }, h("h3", {}, name), content);

function userCard(name, own, roles, admin) {
  const others = [...new Set([...roles, "root"])].filter((role) => !own.includes(role));
  const revoke = (role) => admin && { effect: `${name} loses the rights of this role at once.`, send: () => call("auth/user/revoke", { name, role }) };
  const grant = () => ask(`Grant ${name} a role`, { Role: h("select", {}, options(others)) }, "Grant", (role) => call("auth/user/grant", { user: name, role }), (role) => `${name} has the role ${role}.`);
  const rekey = () => ask(`New password for ${name}`, { Password: secret() }, "Change", (password) => call("auth/user/changepw", { name, password }), () => `${name} has a new password.`);
  const remove = () => confirm(`Delete the user ${name}?`, ["Clients that are logged in as this user lose access."], "Delete", () => call("auth/user/delete", { name }), `${name} is deleted.`);
  return card(
    name,
    own.length ? h("ul", { class: "links" }, own.map((role) => held(role, name, role, revoke(role)))) : note("no roles"),
    admin && h("div", { class: "actions" }, others.length > 0 && button("Grant a role …", grant), button("Password …", rekey), button("Delete …", remove)),
  );
}

function roleCard(name, permissions, users, admin) {
  if (name === "root") return card(name, note("may do everything"));
  const holders = `Users with this role: ${some([...users.keys()].filter((user) => users.get(user).includes(name))) || "none"}.`;
  const line = ([told, range, kinds]) => {
    const revoke = admin && { effect: `The role may no longer ${kinds} it. ${holders}`, send: () => call("auth/role/revoke", { role: name, ...between(...range) }) };
    return held(told, name, [h("span", { class: "note" }, kinds), h("code", {}, told)], revoke);
  };
  const lines = allowed(permissions);
  const remove = () => confirm(`Delete the role ${name}?`, [`It is revoked from all users. ${holders}`], "Delete", () => call("auth/role/delete", { role: name }), `${name} is deleted.`);
  return card(
    name,
    lines.length ? h("ul", { class: "links" }, lines.map(line)) : note("no permissions yet"),
    admin && h("div", { class: "actions" }, button("Allow …", () => allow(name)), button("Delete …", remove)),
  );
}

/** Whether authentication is enabled, with the button that changes that. */
function authState(enabled, users, admin) {
  if (enabled) {
    const disable = () => confirm("Disable authentication?", ["Users and roles stay, but no client has to log in any more."], "Disable", () => call("auth/disable"), "Authentication is disabled.");
    return h("div", { class: "line" }, h("p", {}, "Users have to log in, and may do what their roles allow."), admin && button("Disable authentication …", disable));
  }
  const texts = ["From now on every client needs a name and a password, this page too. Be sure that you know the password of root."];
  return [
    h("p", {}, "Authentication is disabled: every client that reaches the server may do everything."),
    users.get("root")?.includes("root")
      ? button("Enable authentication …", () => confirm("Enable authentication?", texts, "Enable", () => call("auth/enable"), "Authentication is enabled.", "primary"))
      : note("To change that, add a user root and grant it the role root first."),
  ];
}

const addUser = () => ask("Add a user", { Name: text(), Password: secret() }, "Add", (name, password) => call("auth/user/add", { name, password }), (name) => `${name} is added.`);
const addRole = () => ask("Add a role", { Name: text() }, "Add", (name) => call("auth/role/add", { name }), (name) => `${name} is added.`);

export function mount(root) {
  const controller = new AbortController();
  const [state, body] = [h("div", {}), h("div", {})];
  const check = question();
  replace(root, h("div", { class: "sheet" }, h("h1", {}, "Users and roles"), state, check.element, body));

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
      if (!isDenied(error)) throw error;
      // Without the role root a user sees itself.
      const own = (await call("auth/user/get", { name: session.user }, { signal })).roles ?? [];
      [users, roles] = [[session.user], own];
    }
    const rolesOf = new Map(await Promise.all(users.map(async (name) => [name, (await call("auth/user/get", { name }, { signal })).roles ?? []])));
    const rangesFor = new Map(await Promise.all(roles.map(async (role) => [role, await readRole(role, signal)])));
    draw(Boolean(status.enabled), rolesOf, rangesFor);
  }

  function fail(error) {
    replace(state, failure(error));
    check.update(new Map(), new Map());
    replace(body);
  }

  function draw(enabled, users, roles) {
    const admin = !enabled || (users.get(session.user) ?? []).includes("root");
    const section = (title, cards, text, add) =>
      h("div", {}, h("h2", {}, title), cards.length ? h("div", { class: "cards" }, cards) : note("There are none."), admin && h("div", { class: "actions", "data-key": text }, button(text, add, { symbol: "plus" })));
    refill(state, authState(enabled, users, admin));
    check.update(users, roles);
    refill(
      body,
      section("Users", [...users].map(([name, own]) => userCard(name, own, roles.keys(), admin)), "Add a user …", addUser),
      section("Roles", [...roles].map(([name, ranges]) => roleCard(name, ranges, users, admin)), "Add a role …", addRole),
    );
  }

  new View({ signal: controller.signal, read, fail, afterWrites: true }).refresh();
  return { update() {}, stop: () => controller.abort() };
}

/** "What may alice do with /app/x?", answered as it is typed. */
function question() {
  let [users, roles] = [];
  const who = h("select", {});
  const key = h("input", { placeholder: "/app/config", "aria-label": "Key", spellcheck: "false" });
  const answer = h("p", { role: "status", class: "answer" });
  const look = () => {
    const own = users.get(who.value) ?? [];
    if (own.includes("root")) {
      answer.textContent = `${who.value} may do everything: it has the role root.`;
      return;
    }
    const path = fromShown(key.value);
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
  const element = h("section", { class: "card question", hidden: true }, h("div", { class: "line" }, h("label", {}, "What may ", who), h("label", {}, " do with ", key), "?"), answer);
  const update = (...given) => {
    [users, roles] = given;
    element.hidden = !users.size;
    refill(who, options([...users.keys()]));
    look();
  };
  return { element, update };
}
