// Loads the other views, the dialogs and the command palette on demand, so that the overview appears quickly.

import { store } from './store.js'

/** @typedef {typeof import('./views.js')} Views */

/** The loaded module, or the reason why it could not be loaded. */
export const views = store(/** @type {Views | Error | undefined} */ (undefined))

/** Loads views.js. Returns nothing if that fails; a browser then does not try again until the page is reloaded. */
export async function loadViews() {
  const loaded = await import('./views.js').catch(() => new Error('A part of the web UI could not be loaded.'))
  views.set(loaded)
  return loaded instanceof Error ? undefined : loaded
}

/** Opens the dialog of an operation that needs no arguments. @param {string} name */
export async function startOperation(name) {
  const loaded = await loadViews()
  loaded?.openDialog(loaded.operations[name]({}))
}
