// Users and roles, and a check of what a user may do.

import { act, confirm, field, keyField, paragraphs, PREFIX } from "./act.js";
import { between, call, isDenied, isLacking, session, unless } from "./api.js";
import { EMPTY, equal, fromShown, isEnd, prefixEnd, prefixRange, show, toBase64, visible } from "./bytes.js";
import { actions, button, failure, h, note, replace, sheet } from "./dom.js";
import { View } from "./freshness.js";
import { refill, some } from "./list.js";
import { may, rangesOf } from "./permissions.js";

const KINDS = { READ: "read", WRITE: "write", READWRITE: "read and write" };

/** A range in words. */
function words([start, end]) {
  if (!end.length) return `the key ${show(start)}`;
  if (isEnd(end)) return start.length <= 1 && !start[0] ? "all keys" : `all keys from ${show(start)} on`;
  return equal(prefixEnd(start), end) ? `the prefix ${show(start)}` : `the keys from ${show(start)} to ${show(end)}`;
}

const idOf = (range) => range.map(toBase64).join();

/** What ranges allow: `[[range, "read and write"]]`. */
function allowed({ read, write }) {
  const kinds = (id) => Object.entries({ read, write }).filter(([, ranges]) => ranges.some((range) => idOf(range) === id)).map(([kind]) => kind);
  return [...Map.groupBy([...read, ...write], idOf)].map(([id, [range]]) => [range, kinds(id).join(" and ")]);
}

const labelled = (fields) => Object.entries(fields).map(([label, input]) => field(label, input));

/** A form in a dialog: `fields` are inputs by label; `send` and `done`, which gives the outcome's text, get their values. */
function ask(title, fields, action, send, done) {
  const values = () => Object.values(fields).map((input) => input.value);
  const write = () => send(...values()).then(() => ({ done: done(...values()) }));
  return act(title, { content: labelled(fields), action, write });
}

const text = (more = {}) => h("input", { required: true, ...more });

/** The fields for a new password. It is typed twice, because a typo would lock its user out. */
function passwords() {
  const check = () => again.setCustomValidity(again.value === first.value ? "" : "The two passwords differ.");
  const [first, again] = [1, 2].map(() => text({ type: "password", autocomplete: "new-password", oninput: check }));
  return { Password: first, "The same again": again };
}

const options = (names) => names.map((name) => h("option", { value: name, "data-key": name }, visible(name)));
const readRole = async (role, signal) => rangesOf((await call("auth/role/get", { role }, { signal })).perm);

/** Add a right to a role. The server would replace the role's right to the same keys, so both are sent together. */
function allow(name) {
  const shown = visible(name);
  const key = text(PREFIX);
  const prefix = h("input", { type: "checkbox", checked: true });
  const all = h("input", { type: "checkbox", onchange: () => (key.disabled = prefix.disabled = all.checked) });
  const kind = h("select", {}, Object.entries(KINDS).map(([value, title]) => h("option", { value }, title)));
  const write = async ({ signal }) => {
    const start = all.checked ? EMPTY : fromShown(key.value);
    const range = all.checked || prefix.checked ? prefixRange(start) : [start, EMPTY];
    const [, before] = allowed(await readRole(name, signal)).find(([each]) => idOf(each) === idOf(range)) ?? [];
    const permType = before && before !== KINDS[kind.value] ? "READWRITE" : kind.value;
    await call("auth/role/grant", { name, perm: { permType, ...between(...range) } });
    return { done: `${shown} may now ${KINDS[permType]} ${words(range)}.` };
  };
  const content = [
    keyField("Key or prefix", key),
    field("All keys with this prefix ", prefix),
    field("Instead, all keys of the store ", all),
    field("Permission ", kind),
    note("The role keeps the rights that it has. To narrow one, revoke it first."),
  ];
  return act(`What may ${shown} do?`, { content, action: "Allow", write });
}

function changePassword(name) {
  const shown = visible(name);
  const fields = passwords();
  const write = async () => {
    const password = fields.Password.value;
    await call("auth/user/changepw", { name, password });
    // The change has ended the user's sessions. If this login fails, the next read asks for one.
    if (name === session.user) await session.enter(name, password).catch(() => {});
    return { done: `${shown} has a new password.` };
  };
  const effect = `The old password stops working at once, for every client that logs in as ${shown}. Only a user with the role root can set another.`;
  const form = { content: labelled(fields), action: "Review", read: () => ({ content: paragraphs(effect), back: form, action: "Change the password", kind: "danger", write }) };
  return act(`New password for ${shown}`, form);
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
  const shown = visible(name);
  const others = [...new Set([...roles, "root"])].filter((role) => !own.includes(role));
  const revoke = (role) => admin && { effect: `${shown} loses the rights of this role at once.`, send: () => call("auth/user/revoke", { name, role }) };
  const grant = () => ask(`Grant ${shown} a role`, { Role: h("select", { required: true }, h("option"), options(others)) }, "Grant", (role) => call("auth/user/grant", { user: name, role }), (role) => `${shown} has the role ${visible(role)}.`);
  const remove = () => confirm(`Delete the user ${shown}?`, ["Clients that are logged in as this user lose access."], "Delete", () => call("auth/user/delete", { name }), `${shown} is deleted.`);
  return card(
    shown,
    own.length ? h("ul", { class: "links" }, own.map((role) => held(visible(role), shown, visible(role), revoke(role)))) : note("no roles"),
    admin && actions(others.length > 0 && button("Grant a role …", grant), button("Password …", () => changePassword(name)), button("Delete …", remove)),
  );
}

function roleCard(name, permissions, users, admin) {
  const shown = visible(name);
  if (name === "root") return card(name, note("may do everything"));
  const holders = `Users with this role: ${some([...users.keys()].filter((user) => users.get(user).includes(name)).map(visible)) || "none"}.`;
  const line = ([range, kinds]) => {
    const revoke = admin && { effect: `The role may no longer ${kinds} it. ${holders}`, send: () => call("auth/role/revoke", { role: name, ...between(...range) }) };
    return held(words(range), shown, `${kinds} ${words(range)}`, revoke);
  };
  const lines = allowed(permissions);
  const remove = () => confirm(`Delete the role ${shown}?`, [`It is revoked from all users. ${holders}`], "Delete", () => call("auth/role/delete", { role: name }), `${shown} is deleted.`);
  return card(
    shown,
    lines.length ? h("ul", { class: "links" }, lines.map(line)) : note("no permissions yet"),
    admin && actions(button("Allow …", () => allow(name)), button("Delete …", remove)),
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

const added = (name) => `${visible(name)} is added.`;
const addUser = () => ask("Add a user", { Name: text(), ...passwords() }, "Add", (name, password) => call("auth/user/add", { name, password }), added);
const addRole = () => ask("Add a role", { Name: text() }, "Add", (name) => call("auth/role/add", { name }), added);

export function mount(root, signal) {
  const [state, body] = [h("div"), h("div")];
  const check = question();
  sheet(root, "Users and roles", state, check.element, body);

  async function read(signal) {
    // etcd tells the status only to root, and before 3.5 not at all. With authentication, the lists ask for a login.
    const status = await call("auth/status", {}, { signal }).catch(unless((error) => session.user || isLacking(error), { enabled: Boolean(session.user) }));
    const lists = await Promise.all(["user", "role"].map((kind) => call(`auth/${kind}/list`, {}, { signal }))).catch(unless(isDenied, null));
    // Without the role root a user sees itself.
    const [{ users = [] }, { roles = [] }] = lists ?? [{ users: [session.user] }, await call("auth/user/get", { name: session.user }, { signal })];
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

  new View({ signal, read, fail, afterWrites: true }).refresh();
}

/** "What may alice do with /app/x?", answered as it is typed. */
function question() {
  let [users, roles] = [];
  const who = h("select");
  const key = h("input", { placeholder: "/app/config", "aria-label": "Key", spellcheck: "false" });
  const answer = h("p", { role: "status", class: "answer" });
  const look = () => {
    const [own, shown] = [users.get(who.value) ?? [], visible(who.value)];
    if (own.includes("root")) {
      answer.textContent = `${shown} may do everything: it has the role root.`;
      return;
    }
    const path = fromShown(key.value);
    const by = (kind) => own.filter((role) => roles.has(role) && may({ root: false, ...roles.get(role) }, kind, path));
    if (!path.length) {
      const known = own.map((role) => roles.get(role)).filter(Boolean);
      const ranges = { read: known.flatMap(({ read }) => read), write: known.flatMap(({ write }) => write) };
      const all = allowed(ranges).map(([range, kinds]) => `${kinds} ${words(range)}`);
      answer.textContent = all.length ? `${shown} may ${all.join(", ")}.` : `${shown} may do nothing.`;
      return;
    }
    const told = ["read", "write"].map((kind) => (by(kind).length ? `may ${kind} it (by ${by(kind).map(visible).join(", ")})` : `may not ${kind} it`));
    answer.textContent = `${shown} ${told.join(" and ")}.`;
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
