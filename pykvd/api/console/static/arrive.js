// Browsers drop what they are loading when the machine changes networks, so a module that fails to
// load is requested again.

const TRIES = 10;
const PAUSE_MS = 300;

/** Return what `load()` imports. Throws its error if the modules do not arrive within some seconds. */
export async function arrive(load) {
  for (let left = TRIES; ; left -= 1) {
    try {
      return await load();
    } catch (error) {
      if (!left) throw error;
    }
    await new Promise((resolve) => setTimeout(resolve, PAUSE_MS));
  }
}
