// The overview: all clusters, most severe first, under a headline that says whether any of them needs
// attention.

import { openDialog } from './dialog.js'
import { operations } from './operations.js'
import { html, useMemo, useRef, useState } from './preact.js'
import { prefetch, useRead } from './reads.js'
import { navigate, routeTo } from './routes.js'
import { scrollToRow, Rows } from './rows.js'
import { LEVEL_LABELS, clusterStatuses, headline } from './status.js'
import { pluralize } from './words.js'

/** @import { ClusterStatus } from './status.js' */

/** @param {ClusterStatus} status */
const searchText = ({ name, cluster, text }) => `${name} ${cluster.cluster} ${cluster.primary} ${cluster.problems.join(' ')} ${text}`.toLowerCase()

/** @param {{ status: ClusterStatus, id: string }} props */
function Cluster({ status: { cluster, name, level, text }, id }) {
  return html`<a class="row cluster ${level}" href=${routeTo('cluster', name)} id=${id}>
    <span class="level">${LEVEL_LABELS[level]}</span>
    <span class="name">${name}</span>
    <span class="text">${text}</span>
    <span class="who">${cluster.primary || 'no primary'}</span>
    <span class="size">${pluralize(cluster.members, 'server')}</span>
  </a>`
}

/** Fetches the data of the overview before the first render. index.html preloads the same URLs. */
export const prefetchClusters = () =>
  Promise.all([prefetch('Topology', 'ListClusters'), prefetch('Topology', 'ListProblems'), prefetch('Recovery', 'ListRecoveries', { limit: 200 })])

export function Clusters() {
  const frame = useRef(/** @type {HTMLElement | null} */ (null))
  const [filter, setFilter] = useState('')
  const clusters = useRead('Topology', 'ListClusters', {}, { every: 1500, on: () => true })
  const problems = useRead('Topology', 'ListProblems', {}, { every: 1500, on: () => true })
  const recoveries = useRead('Recovery', 'ListRecoveries', { limit: 200 }, { on: event => event.recovery !== 0 || event.kind === 'acknowledged' })
  const all = useMemo(
    () => clusterStatuses(clusters.value?.clusters ?? [], problems.value?.problems ?? [], recoveries.value?.recoveries ?? []),
    [clusters.value, problems.value, recoveries.value],
  )
  if (!clusters.value) return html`<p class="quiet">${clusters.error?.message ?? 'Loading …'}</p>`

  const words = filter.toLowerCase().split(/\s+/).filter(Boolean)
  const shown = all.filter(status => words.every(word => searchText(status).includes(word)))
  const summary = headline(all)

  /** Moves through the list with the arrow keys, also while the filter has the focus. @param {KeyboardEvent} event */
  const key = event => {
    const step = { ArrowDown: 1, ArrowUp: -1 }[event.key]
    if (event.key === 'Enter' && event.target instanceof HTMLInputElement && shown[0]) navigate(routeTo('cluster', shown[0].name))
    if (!step || !frame.current) return
    event.preventDefault()
    const current = shown.findIndex(({ cluster }) => `cluster-${cluster.cluster}` === document.activeElement?.id)
    const next = Math.max(0, Math.min(shown.length - 1, current + step))
    if (!shown[next]) return
    scrollToRow(frame.current.querySelector('.rows'), next)
    requestAnimationFrame(() => document.getElementById(`cluster-${shown[next].cluster.cluster}`)?.focus({ preventScroll: true }))
  }

  return html`
    <section class="verdict ${summary.level}" aria-live="polite"><h1>${summary.title}</h1><p>${summary.text}</p></section>
    ${all.length === 0 ? html`<button class="main" onClick=${() => openDialog(operations.discover({}))}>Add a cluster</button>` : html`
    <div ref=${frame} onKeyDown=${key}>
      <div class="tools">
        <input type="search" class="filter" placeholder="Filter by name, server or problem" aria-label="Filter the clusters" value=${filter} onInput=${(/** @type {any} */ event) => setFilter(event.target.value)} />
        <span class="quiet" role="status">${filter ? `${shown.length} of ${all.length}` : pluralize(all.length, 'cluster')}</span>
        <button onClick=${() => openDialog(operations.evacuate({}))}>Evacuate a datacenter</button>
        <button onClick=${() => openDialog(operations.discover({}))}>Add a cluster</button>
      </div>
      <nav aria-label="Clusters">
        <${Rows} items=${shown.map(status => ({ key: status.cluster.cluster, status }))}
          row=${(/** @type {{ key: string, status: ClusterStatus }} */ { key, status }) => html`<${Cluster} status=${status} id=${`cluster-${key}`} />`} />
      </nav>
    </div>`}`
}
