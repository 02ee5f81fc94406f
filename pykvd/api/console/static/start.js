// Starts the program, and asks again for what fails to load: browsers drop their requests when the
// machine changes networks. This file imports nothing, since nothing would retry that.

const TRIES = 10;
const PAUSE_MS = 300;

function start(left) {
  import("./app.js").catch((error) => {
    if (left) setTimeout(() => start(left - 1), PAUSE_MS);
    else document.querySelector("main").textContent = `The page failed to load; reload it. (${error.message})`;
  });
}

/** Load the style again until it is there. */
function dress(link) {
  if (getComputedStyle(link).getPropertyValue("--text")) return;
  const again = link.cloneNode();
  again.addEventListener("error", () => setTimeout(() => dress(again), PAUSE_MS));
  link.replaceWith(again);
}

// Modules run when the style has arrived, or has failed to.
dress(document.querySelector('link[rel="stylesheet"]'));
start(TRIES);
