// Shows the page that the URL names, and what all pages have in common.

import * as access from "./access.js";
import { ApiError, contact, serverTime, session } from "./api.js";
import { visible } from "./bytes.js";
import * as cluster from "./cluster.js";
import { button, h, offer, replace, tell } from "./dom.js";
import { signals } from "./freshness.js";
import * as keys from "./keys.js";
import * as leases from "./leases.js";
import * as load from "./load.js";
import { logOut } from "./login.js";
import * as queues from "./queues.js";
import { routeOf } from "./route.js";
import { showVerdict } from "./verdict.js";
import * as watch from "./watch.js";

/** A page's `mount(root, signal, route, go)` shows it until the signal is aborted, and may return a function that takes the next route. */
const PAGES = { keys, watch, leases, queues, cluster, load, access };

const main = document.querySelector("main");
const who = document.querySelector("#who");
const links = Object.fromEntries(Object.keys(PAGES).map((name) => [name, h("a", { href: `#/${name}` }, name[0].toUpperCase() + name.slice(1))]));
replace(document.querySelector("header nav"), Object.values(links));
const nextSignal = signals();
let current = null;

/** Navigate to a URL; `quiet` only changes the URL, because the page shows it already. */
function go(address, { quiet = false } = {}) {
  if (quiet) history.replaceState(history.state, "", address);
  else if (location.hash === address) show();
  else location.hash = address;
}

function show() {
  const route = routeOf(location.hash);
  const name = Object.hasOwn(PAGES, route.page) ? route.page : "keys";
  if (session.user) history.replaceState({ user: session.user }, "");
  for (const link of Object.values(links)) link.ariaCurrent = link === links[name] ? "page" : null;
  // Watch keeps its log only for the same prefix.
  if (name === "watch") links.watch.href = location.hash;
  document.title = `${links[name].text} · pykvd`;
  if (current?.name === name) return current.update?.(route);
  const signal = close();
  if (contact.hasLeader) serverTime({ signal, inBackground: true, waits: false }).catch(() => {});
  current = { name, update: PAGES[name].mount(main, signal, route, go) };
}

/** End the page; returns the signal for the next. */
function close() {
  current = null;
  replace(main);
  return nextSignal();
}

/** Leave only the page's name in the URL. */
function stripAddress() {
  history.replaceState(null, "", `#/${routeOf(location.hash).page}`);
  links.watch.href = "#/watch";
}

/** Show the URL, unless Back or a reload has brought up that of another user. */
function navigate() {
  if (history.state && history.state.user !== session.user) stripAddress();
  show();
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
  close();
  navigate();
}

document.addEventListener("revoked", () => current && restart());
document.addEventListener("session", () => {
  replace(who, session.user && [h("span", {}, visible(session.user)), button("Log out", logOut)]);
  if (!session.user) history.replaceState(null, "");
  restart();
});
document.addEventListener("asking", () => {
  close();
  tell("");
  if (session.user) stripAddress();
  replace(main, h("p", { class: "sheet note" }, "Log in to see this."));
  replace(who, button("Log in", show));
});
document.addEventListener("forget", () => {
  stripAddress();
  tell("");
  offer();
  for (const each of document.querySelectorAll("dialog")) each.close();
});

document.addEventListener("contact", () => {
  document.querySelector("#lost").textContent = contact.lost && `${contact.lost} This page retries automatically.`;
});

// A read that an event or a timer began has no caller to show its refusal.
addEventListener("unhandledrejection", (event) => {
  if (!(event.reason instanceof ApiError)) return;
  event.preventDefault();
  if (current) tell(event.reason.message);
});

addEventListener("hashchange", () => (session.isAsking ? history.state && stripAddress() : navigate()));
show();
showVerdict(document.querySelector("#verdict"));
