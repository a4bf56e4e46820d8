// The overview: all clusters, most severe first, under a headline that says whether any of them needs
// attention.

import { ask } from './dialog.js'
import { operations } from './operations.js'
import { html, useMemo, useRef, useState } from './preact.js'
import { readAhead, useRead } from './reads.js'
import { go, to } from './routes.js'
import { reveal, Rows } from './rows.js'
import { LEVEL_WORDS, standings, verdict } from './situation.js'
import { counted } from './words.js'

/** @import { Standing } from './situation.js' */

/** @param {Standing} standing */
const searched = ({ name, cluster, text }) => `${name} ${cluster.cluster} ${cluster.primary} ${cluster.problems.join(' ')} ${text}`.toLowerCase()

/** @param {{ standing: Standing, id: string }} props */
function Cluster({ standing: { cluster, name, level, text }, id }) {
  return html`<a class="row cluster ${level}" href=${to('cluster', name)} id=${id}>
    <span class="level">${LEVEL_WORDS[level]}</span>
    <span class="name">${name}</span>
    <span class="text">${text}</span>
    <span class="who">${cluster.primary || 'no primary'}</span>
    <span class="size">${counted(cluster.members, 'server')}</span>
  </a>`
}

/** Fetches the data of the overview before the first render. index.html preloads the same URLs. */
export const readClusters = () =>
  Promise.all([readAhead('Topology', 'ListClusters'), readAhead('Topology', 'ListProblems'), readAhead('Recovery', 'ListRecoveries', { limit: 200 })])

export function Clusters() {
  const frame = useRef(/** @type {HTMLElement | null} */ (null))
  const [filter, setFilter] = useState('')
  const clusters = useRead('Topology', 'ListClusters', {}, { every: 1500, on: () => true })
  const problems = useRead('Topology', 'ListProblems', {}, { every: 1500, on: () => true })
  const recoveries = useRead('Recovery', 'ListRecoveries', { limit: 200 }, { on: event => event.recovery !== 0 || event.kind === 'acknowledged' })
  const all = useMemo(
    () => standings(clusters.value?.clusters ?? [], problems.value?.problems ?? [], recoveries.value?.recoveries ?? []),
    [clusters.value, problems.value, recoveries.value],
  )
  if (!clusters.value) return html`<p class="quiet">${clusters.error?.message ?? 'Looking …'}</p>`

  const words = filter.toLowerCase().split(/\s+/).filter(Boolean)
  const shown = all.filter(standing => words.every(word => searched(standing).includes(word)))
  const said = verdict(all)

  /** Moves through the list with the arrow keys, also while the filter has the focus. @param {KeyboardEvent} event */
  const key = event => {
    const step = { ArrowDown: 1, ArrowUp: -1 }[event.key]
    if (event.key === 'Enter' && event.target instanceof HTMLInputElement && shown[0]) go(to('cluster', shown[0].name))
    if (!step || !frame.current) return
    event.preventDefault()
    const now = shown.findIndex(({ cluster }) => `cluster-${cluster.cluster}` === document.activeElement?.id)
    const next = Math.max(0, Math.min(shown.length - 1, now + step))
    if (!shown[next]) return
    reveal(frame.current.querySelector('.rows'), next)
    requestAnimationFrame(() => document.getElementById(`cluster-${shown[next].cluster.cluster}`)?.focus({ preventScroll: true }))
  }

  return html`
    <section class="verdict ${said.level}" aria-live="polite"><h1>${said.title}</h1><p>${said.text}</p></section>
    ${all.length === 0 ? html`<button class="main" onClick=${() => ask(operations.discover({}))}>Add a cluster</button>` : html`
    <div ref=${frame} onKeyDown=${key}>
      <div class="tools">
        <input type="search" class="filter" placeholder="Filter by name, server or problem" aria-label="Filter the clusters" value=${filter} onInput=${(/** @type {any} */ event) => setFilter(event.target.value)} />
        <span class="quiet" role="status">${filter ? `${shown.length} of ${all.length}` : counted(all.length, 'cluster')}</span>
        <button onClick=${() => ask(operations.evacuate({}))}>Evacuate a datacenter</button>
        <button onClick=${() => ask(operations.discover({}))}>Add a cluster</button>
      </div>
      <nav aria-label="Clusters">
        <${Rows} items=${shown.map(standing => ({ key: standing.cluster.cluster, standing }))}
          row=${(/** @type {{ key: string, standing: Standing }} */ { key, standing }) => html`<${Cluster} standing=${standing} id=${`cluster-${key}`} />`} />
      </nav>
    </div>`}`
}
