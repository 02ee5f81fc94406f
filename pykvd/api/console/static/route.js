// URLs inside the page: #/PAGE/PATH?QUERY. Every view has one, so all can be shared.

import { fromAddress, toAddress } from "./bytes.js";

/** The URL of a key, or of the folder of a prefix. */
export function addressOf(path, folder, query = {}) {
  const given = Object.entries(query).filter(([, value]) => value);
  const rest = given.length ? `?${new URLSearchParams(given)}` : "";
  return `#/${folder ? "keys" : "key"}/${toAddress(path)}${rest}`;
}

export function routeOf(hash) {
  const [address, query = ""] = hash.replace(/^#?\/?/, "").split("?");
  const [name, ...rest] = address.split("/");
  const path = fromAddress(rest.join("/"));
  const given = Object.fromEntries(new URLSearchParams(query));
  return {
    page: name === "key" ? "keys" : name || "keys",
    folder: name !== "key",
    path,
    chosen: path.length > 0 || Boolean(given.tab),
    query: given,
  };
}
