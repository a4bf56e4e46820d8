// The command palette, opened with `/`. It jumps to a cluster or runs a subcommand in the syntax of the CLI.

import { read } from './api.js'
import { html, useEffect, useRef, useState } from './preact.js'
import { navigate, routeTo } from './routes.js'
import { store } from './store.js'
import { parse, commands } from './commands.js'
import { nameOf } from './words.js'

/** @typedef {{ text: string, about: string, run?: () => void, complete?: string }} Suggestion */

const typed = store(/** @type {string | undefined} */ (undefined))
const MAX_SUGGESTIONS = 12

/** @param {string} [text] */
export const openPalette = (text = '') => typed.set(text)

/** Returns the names to complete: all clusters, and the servers of the cluster being viewed. */
async function names() {
  const [view, cluster] = location.hash.replace(/^#\/?/, '').split('/').map(decodeURIComponent)
  const clusters = read('Topology', 'ListClusters').then(({ value }) => value.clusters.map(nameOf), () => [])
  const inCluster = ['cluster', 'plan', 'server'].includes(view) && cluster
  const servers = inCluster ? read('Topology', 'GetCluster', { cluster }).then(({ value }) => value.members.map(member => member.address), () => []) : []
  return { clusters: await clusters, servers: await servers }
}

/** @param {string} text @param {{ clusters: string[], servers: string[] }} known @returns {Suggestion[]} */
export function suggestions(text, known) {
  const parsed = parse(text)
  const command = commands.find(command => command.name === parsed.command)
  if (command && /\s/.test(text.trimStart())) {
    const prefix = /\s$/.test(text) ? '' : parsed.words[0] ?? ''
    const open = command.takes && parsed.words.length <= 1 && !Object.keys(parsed.options).length
    const matching = open ? (command.takes === 'server' ? known.servers : known.clusters).filter(name => name !== prefix && name.includes(prefix)) : []
    const asTyped = { text: text.trim(), about: `${command.about}   ${command.usage}`, run: () => command.run(parsed) }
    const completed = matching.map(name => ({ text: `${command.name} ${name}`, about: '', run: () => command.run({ ...parsed, words: [name] }) }))
    return (open && !prefix ? completed : [asTyped, ...completed]).slice(0, MAX_SUGGESTIONS)
  }
  const word = parsed.command.toLowerCase()
  const clusters = !word ? [] : known.clusters.filter(name => name.toLowerCase().includes(word)).map(name => ({ text: name, about: 'cluster', run: () => navigate(routeTo('cluster', name)) }))
  const matching = commands.filter(command => command.name.includes(word)).sort((a, b) => Number(b.name.startsWith(word)) - Number(a.name.startsWith(word)))
    .map(command => ({ text: `${command.name} ${command.usage}`.trim(), about: command.about, ...command.usage && !command.usage.startsWith('[') ? { complete: `${command.name} ` } : { run: () => command.run(parsed) } }))
  return [...clusters.slice(0, 6), ...matching].slice(0, word ? MAX_SUGGESTIONS : commands.length)
}

export function Palette() {
  const text = typed.use()
  return text === undefined ? null : html`<${PaletteDialog} text=${text} />`
}

/** @param {{ text: string }} props */
function PaletteDialog({ text }) {
  const frame = useRef(/** @type {HTMLDialogElement | null} */ (null))
  const [known, setKnown] = useState(/** @type {{ clusters: string[], servers: string[] }} */ ({ clusters: [], servers: [] }))
  const [cursor, setCursor] = useState(0)
  const found = suggestions(text, known)
  const chosen = Math.min(cursor, found.length - 1)

  useEffect(() => {
    frame.current?.showModal()
    names().then(setKnown)
  }, [])

  const accept = (/** @type {Suggestion | undefined} */ suggestion) => {
    if (!suggestion) return
    if (suggestion.complete) return typed.set(suggestion.complete)
    frame.current?.close()
    suggestion.run?.()
  }
  /** @param {KeyboardEvent} event */
  const key = event => {
    const step = { ArrowDown: 1, ArrowUp: -1 }[event.key]
    if (step) setCursor((chosen + step + found.length) % found.length)
    else if (event.key === 'Tab' && found[chosen]) typed.set(found[chosen].complete ?? `${found[chosen].text} `)
    else if (event.key === 'Enter') accept(found[chosen])
    else return
    event.preventDefault()
  }

  return html`<dialog ref=${frame} class="palette" aria-label="Command" onClose=${() => typed.set(undefined)} onClick=${(/** @type {Event} */ event) => event.target === frame.current && frame.current?.close()}>
    <input autofocus role="combobox" aria-expanded="true" aria-controls="offers" aria-activedescendant=${found.length ? `offer-${chosen}` : undefined} aria-label="Cluster or command"
      placeholder="Cluster or command, e.g. switchover CLUSTER --to SERVER" autocomplete="off" spellcheck=${false} value=${text} onKeyDown=${key}
      onInput=${(/** @type {any} */ event) => { setCursor(0); typed.set(event.target.value) }} />
    <ul id="offers" role="listbox" aria-label="Commands">
      ${found.map((suggestion, index) => html`<li id=${`offer-${index}`} role="option" aria-selected=${index === chosen} onClick=${() => accept(suggestion)}>
        <span class="name">${suggestion.text}</span> <span class="quiet">${suggestion.about}</span>
      </li>`)}
    </ul>
  </dialog>`
}
