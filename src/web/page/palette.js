// The palette, opened with `/`. It finds clusters, servers, views and actions, and opens their page or dialog. It takes no
// arguments, so it cannot misread any.

import { clusterActions, fleetActions, serverActions } from './actions.js'
import { caller, isAdmin, read } from './api.js'
import { openDialog } from './dialog.js'
import { TABS } from './header.js'
import { html, useEffect, useLayoutEffect, useMemo, useRef, useState } from './preact.js'
import { currentRoute, navigate, routeTo } from './routes.js'
import { store } from './store.js'
import { nameOf } from './words.js'

/** @import { Cluster, ClusterSummary } from 'api' */
/** @import { Action } from './actions.js' */
/** @typedef {{ text: string, about: string, run: () => void }} Suggestion */
/** @typedef {{ clusters: ClusterSummary[], current?: Cluster }} Names All clusters, and the one being viewed. */

const typed = store(/** @type {string | undefined} */ (undefined))
const MAX_SUGGESTIONS = 30

/** @param {string} [text] */
export const openPalette = (text = '') => typed.set(text)

/** @returns {Promise<Names>} */
async function names() {
  const [view, id] = currentRoute()
  const clusters = read('Topology', 'ListClusters', { servers: true }).then(({ value }) => value.clusters, () => [])
  const cluster = view === 'recovery' ? await read('Recovery', 'GetRecovery', { recovery: id }).then(({ value }) => value.cluster, () => '') : view !== 'audit' && id
  const current = cluster ? await read('Topology', 'GetCluster', { cluster }).then(({ value }) => value, () => undefined) : undefined
  return { clusters: await clusters, current }
}

/** Returns everything that can be found, with what concerns the current view first. @param {Names} known @returns {Suggestion[]} */
function everything({ clusters, current }) {
  const place = (/** @type {string} */ text, /** @type {string} */ about, /** @type {string[]} */ ...route) => ({ text, about, run: () => navigate(routeTo(...route)) })
  const dialogs = (/** @type {Action[]} */ actions, subject = '') =>
    actions.map(([label, operation]) => ({ text: `${label} ${subject}`.trim(), about: 'opens a dialog', run: () => openDialog(operation) }))
  const name = current ? nameOf(current) : ''
  return [
    ...current ? [place(name, 'this cluster', 'cluster', name), place(`Failover plan ${name}`, 'view', 'plan', name), place(`Policy ${name}`, 'view', 'policy', name)] : [],
    ...dialogs(current ? clusterActions(current).flat() : [], name),
    ...Object.entries(TABS).map(([route, text]) => place(text, 'view', route)),
    ...clusters.filter(one => one.cluster !== current?.cluster).map(one => place(nameOf(one), 'cluster', 'cluster', nameOf(one))),
    ...clusters.flatMap(one => one.servers.map(address => place(address, `server of ${nameOf(one)}`, 'server', nameOf(one), address))),
    ...current?.members.flatMap(member => dialogs(serverActions(current, member), member.address)) ?? [],
    ...dialogs(fleetActions()),
  ]
}

/** Returns the entries that contain every word, exact matches first. @param {string} text @param {Suggestion[]} all */
function matching(text, all) {
  const words = text.toLowerCase().split(/\s+/).filter(Boolean), squeezed = (/** @type {Suggestion} */ one) => one.text.toLowerCase().replaceAll(' ', '')
  const found = all.filter(one => words.every(word => squeezed(one).includes(word)))
  return [...found.filter(one => squeezed(one) === words.join('')), ...found.filter(one => squeezed(one) !== words.join(''))].slice(0, MAX_SUGGESTIONS)
}

export function Palette() {
  const text = typed.use()
  return text === undefined ? null : html`<${PaletteDialog} text=${text} />`
}

/** @param {{ text: string }} props */
function PaletteDialog({ text }) {
  const frame = useRef(/** @type {HTMLDialogElement | null} */ (null))
  const [known, setKnown] = useState(/** @type {Names} */ ({ clusters: [] }))
  const [cursor, setCursor] = useState(0)
  const user = caller.use()
  const found = matching(text, useMemo(() => everything(known), [known, user]))
  const chosen = Math.min(cursor, found.length - 1)

  // A layout effect moves the focus before the next keystroke arrives.
  useLayoutEffect(() => {
    frame.current?.showModal()
    frame.current?.querySelector('input')?.setSelectionRange(text.length, text.length)
    names().then(setKnown)
  }, [])
  useEffect(() => void document.getElementById(`offer-${chosen}`)?.scrollIntoView({ block: 'nearest' }), [chosen])

  const accept = (/** @type {Suggestion | undefined} */ suggestion) => {
    if (!suggestion) return
    frame.current?.close()
    suggestion.run()
  }
  /** @param {KeyboardEvent} event */
  const key = event => {
    const step = { ArrowDown: 1, ArrowUp: -1 }[event.key]
    if (step) setCursor((chosen + step + found.length) % found.length)
    else if (event.key === 'Enter') accept(found[chosen])
    else return
    event.preventDefault()
  }

  return html`<dialog ref=${frame} class="palette" aria-label="Find" onClose=${() => typed.set(undefined)} onClick=${(/** @type {Event} */ event) => event.target === frame.current && frame.current?.close()}>
    <input autofocus role="combobox" aria-expanded="true" aria-controls="offers" aria-activedescendant=${found.length ? `offer-${chosen}` : undefined} aria-label="Cluster, server or action"
      placeholder="Cluster, server or action" autocomplete="off" spellcheck=${false} value=${text} onKeyDown=${key}
      onInput=${(/** @type {any} */ event) => { setCursor(0); typed.set(event.target.value) }} />
    <ul id="offers" role="listbox" aria-label="Matches">
      ${found.map((suggestion, index) => html`<li id=${`offer-${index}`} role="option" aria-selected=${index === chosen} onClick=${() => accept(suggestion)}>
        <span class="name">${suggestion.text}</span> <span class="quiet">${suggestion.about}</span>
      </li>`)}
    </ul>
    ${!found.length && html`<p class="empty" role="status">Nothing matches${isAdmin() ? '' : ' that your role allows'}. Open a cluster to find its actions; their dialogs take the options.</p>`}
  </dialog>`
}
