// The command palette, opened with `/`. It jumps to a cluster or runs a subcommand in the syntax of the CLI.

import { read } from './api.js'
import { html, useEffect, useRef, useState } from './preact.js'
import { go, to } from './routes.js'
import { store } from './store.js'
import { parse, verbs } from './verbs.js'
import { nameOf } from './words.js'

/** @typedef {{ text: string, about: string, run?: () => void, complete?: string }} Offer */

const typed = store(/** @type {string | undefined} */ (undefined))
const MOST = 12

/** @param {string} [text] */
export const openPalette = (text = '') => typed.set(text)

/** Returns the names to complete: all clusters, and the servers of the cluster being viewed. */
async function names() {
  const [view, cluster] = location.hash.replace(/^#\/?/, '').split('/').map(decodeURIComponent)
  const clusters = read('Topology', 'ListClusters').then(({ value }) => value.clusters.map(nameOf), () => [])
  const near = ['cluster', 'plan', 'server'].includes(view) && cluster
  const servers = near ? read('Topology', 'GetCluster', { cluster }).then(({ value }) => value.members.map(member => member.address), () => []) : []
  return { clusters: await clusters, servers: await servers }
}

/** @param {string} text @param {{ clusters: string[], servers: string[] }} known @returns {Offer[]} */
export function offers(text, known) {
  const said = parse(text)
  const verb = verbs.find(verb => verb.name === said.verb)
  if (verb && /\s/.test(text.trimStart())) {
    const begun = /\s$/.test(text) ? '' : said.words[0] ?? ''
    const open = verb.takes && said.words.length <= 1 && !Object.keys(said.options).length
    const fitting = open ? (verb.takes === 'server' ? known.servers : known.clusters).filter(name => name !== begun && name.includes(begun)) : []
    const whole = { text: text.trim(), about: `${verb.about}   ${verb.form}`, run: () => verb.run(said) }
    const completed = fitting.map(name => ({ text: `${verb.name} ${name}`, about: '', run: () => verb.run({ ...said, words: [name] }) }))
    return (open && !begun ? completed : [whole, ...completed]).slice(0, MOST)
  }
  const word = said.verb.toLowerCase()
  const clusters = !word ? [] : known.clusters.filter(name => name.toLowerCase().includes(word)).map(name => ({ text: name, about: 'cluster', run: () => go(to('cluster', name)) }))
  const fitting = verbs.filter(verb => verb.name.includes(word)).sort((a, b) => Number(b.name.startsWith(word)) - Number(a.name.startsWith(word)))
    .map(verb => ({ text: `${verb.name} ${verb.form}`.trim(), about: verb.about, ...verb.form && !verb.form.startsWith('[') ? { complete: `${verb.name} ` } : { run: () => verb.run(said) } }))
  return [...clusters.slice(0, 6), ...fitting].slice(0, word ? MOST : verbs.length)
}

export function Palette() {
  const text = typed.use()
  return text === undefined ? null : html`<${Open} text=${text} />`
}

/** @param {{ text: string }} props */
function Open({ text }) {
  const frame = useRef(/** @type {HTMLDialogElement | null} */ (null))
  const [known, know] = useState(/** @type {{ clusters: string[], servers: string[] }} */ ({ clusters: [], servers: [] }))
  const [at, setAt] = useState(0)
  const found = offers(text, known)
  const chosen = Math.min(at, found.length - 1)

  useEffect(() => {
    frame.current?.showModal()
    names().then(know)
  }, [])

  const take = (/** @type {Offer | undefined} */ offer) => {
    if (!offer) return
    if (offer.complete) return typed.set(offer.complete)
    frame.current?.close()
    offer.run?.()
  }
  /** @param {KeyboardEvent} event */
  const key = event => {
    const step = { ArrowDown: 1, ArrowUp: -1 }[event.key]
    if (step) setAt((chosen + step + found.length) % found.length)
    else if (event.key === 'Tab' && found[chosen]) typed.set(found[chosen].complete ?? `${found[chosen].text} `)
    else if (event.key === 'Enter') take(found[chosen])
    else return
    event.preventDefault()
  }

  return html`<dialog ref=${frame} class="palette" aria-label="Command" onClose=${() => typed.set(undefined)} onClick=${(/** @type {Event} */ event) => event.target === frame.current && frame.current?.close()}>
    <input autofocus role="combobox" aria-expanded="true" aria-controls="offers" aria-activedescendant=${found.length ? `offer-${chosen}` : undefined} aria-label="Cluster or command"
      placeholder="Cluster or command, e.g. switchover CLUSTER --to SERVER" autocomplete="off" spellcheck=${false} value=${text} onKeyDown=${key}
      onInput=${(/** @type {any} */ event) => { setAt(0); typed.set(event.target.value) }} />
    <ul id="offers" role="listbox" aria-label="Commands">
      ${found.map((offer, index) => html`<li id=${`offer-${index}`} role="option" aria-selected=${index === chosen} onClick=${() => take(offer)}>
        <span class="name">${offer.text}</span> <span class="quiet">${offer.about}</span>
      </li>`)}
    </ul>
  </dialog>`
}
