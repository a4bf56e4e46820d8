// Loads the other views, the dialogs and the palette on demand, so that the overview appears quickly.

import { listen, live, setFreshness } from './live.js'
import { store } from './store.js'

/** @typedef {typeof import('./views.js')} Views */

/** The loaded module, or the reason why it could not be loaded. */
export const views = store(/** @type {Views | Error | undefined} */ (undefined))

/** Loads views.js. Returns nothing if that fails; a browser then does not try again until the page is reloaded. */
export async function loadViews() {
  if (!views.get()) setFreshness(views, 'behind')
  const loaded = await import('./views.js').catch(() => new Error('A part of the web UI could not be loaded.'))
  views.set(loaded)
  if (loaded instanceof Error) return void reloadAfterReconnect()
  setFreshness(views, 'current')
  return loaded
}

/** Reloads the page when a lost connection is restored. No dialog can be open, because none could be loaded. */
function reloadAfterReconnect() {
  let wasLost = live.state === 'lost'
  listen(() => {
    if (wasLost && live.state === 'live') location.reload()
    wasLost ||= live.state === 'lost'
  })
}

/** Opens the dialog of an operation from a view that is not loaded on demand. @param {string} name @param {object} [subject] */
export async function startOperation(name, subject = {}) {
  const loaded = await loadViews()
  loaded?.openDialog(loaded.operations[name](subject))
}
