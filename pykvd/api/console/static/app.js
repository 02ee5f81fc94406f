// Shows the page that the URL names, and what all pages have in common.

import { ApiError, contact, session } from "./api.js";
import { arrive } from "./arrive.js";
import { button, failure, h, replace, tell } from "./dom.js";
import * as keys from "./keys.js";
import "./login.js";
import { routeOf } from "./route.js";
import { showVerdict } from "./verdict.js";

/** Name in URLs, title, module; pages other than the first are loaded when they are opened. */
const PAGES = [
  ["keys", "Keys", async () => keys],
  ["watch", "Watch", () => import("./watch.js")],
  ["leases", "Leases", () => import("./leases.js")],
  ["cluster", "Cluster", () => import("./cluster.js")],
  ["load", "Load", () => import("./load.js")],
  ["access", "Access", () => import("./access.js")],
];

const main = document.querySelector("main");
const lost = document.querySelector("#lost");
const links = document.querySelector("header nav");
const who = document.querySelector("#who");
let current = null;
/** The user for whom the page was begun. */
let user = "";

/** Navigate to a URL; `quiet` only changes the URL, because the page shows it already. */
function go(address, { quiet = false } = {}) {
  if (quiet) history.replaceState(null, "", address);
  else if (location.hash === address) show();
  else location.hash = address;
}

async function show() {
  const route = routeOf(location.hash);
  const entry = PAGES.find(([name]) => name === route.page) ?? PAGES[0];
  const [name, title, load] = entry;
  for (const link of links.querySelectorAll("a")) {
    if (link.dataset.page === name) link.setAttribute("aria-current", "page");
    else link.removeAttribute("aria-current");
  }
  document.title = `${title} · pykvd`;
  if (current?.name === name) {
    current.page.update(route);
    return;
  }
  current?.page.stop();
  replace(main);
  const own = { name, page: { update() {}, stop() {} } };
  current = own;
  try {
    const module = await arrive(load);
    if (current === own) current.page = module.mount(main, route, { go });
  } catch (error) {
    main.append(failure(error));
  }
}

for (const [name, title] of PAGES) {
  links.append(h("a", { href: `#/${name}`, "data-page": name }, title));
}

document.addEventListener("keydown", (event) => {
  const typing = event.target.closest?.("input, textarea, select, dialog");
  if (!/^[a-z/]$/.test(event.key) || typing || event.ctrlKey || event.metaKey || event.altKey) return;
  const wanted = main.querySelector(`[aria-keyshortcuts="${event.key}"]`);
  if (!wanted) return;
  event.preventDefault();
  if (wanted.matches("input")) wanted.focus();
  else wanted.click();
});

/** Begin the page anew, with what the user may see now; its reads ask for a login if they need one. */
function restart() {
  current?.page.stop();
  current = null;
  show();
}

document.addEventListener("revoked", restart);
document.addEventListener("session", () => {
  if (session.user === user) return;
  user = session.user;
  const leave = () => {
    session.leave();
    tell("");
    document.dispatchEvent(new Event("session"));
  };
  replace(who, user && [h("span", {}, user), button("Log out", leave)]);
  restart();
});

document.addEventListener("contact", () => {
  lost.textContent = contact.lost && `${contact.lost} This page retries automatically.`;
});

// A read that an event or a timer began has no caller to show its refusal.
addEventListener("unhandledrejection", (event) => {
  if (!(event.reason instanceof ApiError)) return;
  event.preventDefault();
  tell(event.reason.message);
});

addEventListener("hashchange", show);
show();
showVerdict(document.querySelector("#verdict"));
