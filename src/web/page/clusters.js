// The overview: a headline that says whether anything needs attention, the totals of the fleet, and all clusters,
// most severe first.

import { isAdmin, mayOperate, read } from './api.js'
import { Lag } from './lag.js'
import { startOperation } from './lazy.js'
import { html, useEffect, useMemo, useRef, useState } from './preact.js'
import { Pending, useRead } from './reads.js'
import { navigate, routeTo } from './routes.js'
import { scrollToRow, Rows } from './rows.js'
import { RunningWork } from './running.js'
import { LEVEL_LABELS, clusterStatuses, describeReadiness, hasFault, headline, isUnknown, lostData, withNodes } from './status.js'
import { Totals } from './totals.js'
import { formatAgo, formatTime, pluralize, withCode } from './words.js'
import { useAssessments, Writes } from './writes.js'

/** @import { ClusterFigures, ClusterSummary, GroupStatus, RecoveryRecord } from 'api' */
/** @import { ClusterStatus } from './status.js' */

/** The number of recent recoveries in which the last failover of each cluster is looked up. */
const RECOVERIES = 200
/** The most clusters without writes that get a banner. The list has all of them at its top. */
const BANNERS_MAX = 3
const SAID_BY_HEADLINE = ['NodeDown', 'NoQuorum']

/** @param {ClusterStatus} status @param {ClusterFigures} [figures] */
const searchText = ({ name, cluster, level, text }, figures) =>
  `${name} ${cluster.cluster} ${cluster.primary} ${cluster.problems.join(' ')} ${LEVEL_LABELS[level]} ${text} ${figures?.datacenters.join(' ') ?? ''}`.toLowerCase()

/** @param {{ mode: string, figures?: ClusterFigures }} props */
function Durability({ mode, figures }) {
  if (mode === 'async') return html`<span title="A failover loses the writes that no replica had received.">asynchronous</span>`
  if (mode !== 'semi_sync') return html`<span class="toned warn" title="Semi-sync is configured but gives no guarantee at the moment.">unprotected</span>`
  return html`<span>semi-sync</span> ${figures?.conditionally_protected && html`<small title="A condition of the guarantee is not met, or not known to be.">conditional</small>`}`
}

/** Shows whether the primary would be replaced now. @param {{ cluster: ClusterSummary }} props */
function Readiness({ cluster: { readiness, datacenter_readiness: wider } }) {
  if (!readiness || isUnknown(readiness)) return html`<span class="quiet">unknown</span>`
  if (!readiness.ready) return html`<span class="toned ${hasFault(readiness) ? 'bad' : 'warn'}" title=${describeReadiness(readiness)}>not ready</span>`
  if (wider && !wider.ready) return html`<span>ready</span> <small class="toned warn" title=${describeReadiness(wider)}>not without ${wider.datacenter}</small>`
  return html`<span>ready</span> ${wider && html`<small>also without ${wider.datacenter}</small>`}`
}

/** @param {{ record?: RecoveryRecord, isComplete: boolean }} props */
function LastFailover({ record, isComplete }) {
  if (!record) return html`<span class="quiet">${isComplete ? 'none' : 'none recently'}</span>`
  if (record.state === 'RECOVERY_STATE_RUNNING') return html`<span class="toned busy">in progress</span>`
  const trouble = record.state === 'RECOVERY_STATE_FAILED' ? 'failed' : lostData(record) && 'data lost'
  return html`<span>${formatAgo(record.started_unix_ms)}${trouble && html`, <span class="toned bad">${trouble}</span>`}</span> <small>${formatTime(record.started_unix_ms)}</small>`
}

/** One column of a row. The label is visible on a phone, where the list has no headings. @param {{ name: string, label: string, children: unknown }} props */
const Cell = ({ name, label, children }) => html`<span class="cell-${name}"><span class="cell-label">${label} </span>${children}</span>`

/** @param {{ status: ClusterStatus, figures?: ClusterFigures, isComplete: boolean }} props */
function Cluster({ status: { cluster, name, level, text, lastFailover }, figures, isComplete }) {
  const datacenters = figures?.datacenters.join(', ')
  return html`<a class="row cluster ${level}" href=${routeTo('cluster', name)} id=${`cluster-${cluster.cluster}`}>
    <span class="cell-health"><span class="badge ${level}">${LEVEL_LABELS[level]}</span></span>
    <span class="cell-name"><strong>${name}</strong>
      <small class=${text && 'toned'} title=${text}>${text ? withCode(text) : `${cluster.flavor === 'mariadb' ? 'MariaDB' : 'MySQL'}, ${cluster.primary ? `primary ${cluster.primary}` : 'no primary'}`}</small></span>
    <${Cell} name="readiness" label="Failover"><${Readiness} cluster=${cluster} /><//>
    <${Cell} name="durability" label="Durability"><${Durability} mode=${cluster.durability} figures=${figures} /><//>
    <${Cell} name="lag" label="Worst lag"><${Lag} cluster=${cluster.cluster} seconds=${figures?.worst_lag_s} response=${cluster} /><//>
    <${Cell} name="servers" label="Servers"><span>${cluster.members}</span> ${!!figures?.unhealthy_members && html`<small class="toned warn">${figures.unhealthy_members} unhealthy</small>`}<//>
    <${Cell} name="datacenters" label="Datacenters"><span class=${datacenters ? '' : 'quiet'} title=${datacenters}>${datacenters || 'not set'}</span><//>
    <${Cell} name="failover" label="Last failover"><${LastFailover} record=${lastFailover} isComplete=${isComplete} /><//>
  </a>`
}

const COLUMNS = { health: 'Health', name: 'Cluster', readiness: 'Failover', durability: 'Durability', lag: 'Worst lag', servers: 'Servers', datacenters: 'Datacenters', failover: 'Last failover' }

/** @param {{ statuses: ClusterStatus[], figures: Map<string, ClusterFigures>, isComplete: boolean }} props */
function ClusterList({ statuses, figures, isComplete }) {
  const frame = useRef(/** @type {HTMLElement | null} */ (null))
  const [filter, setFilter] = useState('')
  const words = filter.toLowerCase().split(/\s+/).filter(Boolean)
  const [servers, setServers] = useState(/** @type {Map<string, string>} */ (new Map()))
  // The names of a fleet's servers are too many to fetch with every refresh.
  useEffect(() => void (filter && read('Topology', 'ListClusters', { servers: true })
    .then(({ value }) => setServers(new Map(value.clusters.map(one => [one.cluster, one.servers.join(' ').toLowerCase()]))), () => {})), [!filter])
  const texts = useMemo(
    () => filter ? statuses.map(status => `${searchText(status, figures.get(status.cluster.cluster))} ${servers.get(status.cluster.cluster) ?? ''}`) : [],
    [statuses, figures, servers, !filter],
  )
  const shown = statuses.filter((_, index) => words.every(word => texts[index].includes(word)))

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

  return html`<div ref=${frame} onKeyDown=${key}>
    <div class="tools">
      <input type="search" class="filter" placeholder="Filter by cluster, server, datacenter or problem" aria-label="Filter the clusters" value=${filter} onInput=${(/** @type {any} */ event) => setFilter(event.target.value)} />
      <span class="quiet grow" role="status">${filter ? `${shown.length} of ${pluralize(statuses.length, 'cluster')}` : ''}</span>
      ${statuses.some(({ cluster }) => mayOperate(cluster)) && html`<button class="destructive" onClick=${() => startOperation('evacuate')}>Evacuate a datacenter</button>`}
      ${isAdmin() && html`<button class="main" onClick=${() => startOperation('discover')}>Add a cluster</button>`}
    </div>
    <nav class="sheet fleet" aria-label="Clusters">
      <div class="fleet-headings" aria-hidden="true">${Object.entries(COLUMNS).map(([name, label]) => html`<span class="cell-${name}">${label}</span>`)}</div>
      <${Rows} items=${shown.map(status => ({ key: status.cluster.cluster, status }))}
        row=${(/** @type {{ key: string, status: ClusterStatus }} */ { key, status }) => html`<${Cluster} status=${status} figures=${figures.get(key)} isComplete=${isComplete} />`} />
      ${!shown.length && html`<p class="empty">No cluster matches the filter.</p>`}
    </nav>
  </div>`
}

/** @param {{ group?: GroupStatus }} props */
export function Clusters({ group }) {
  const clusters = useRead('Topology', 'ListClusters', { figures: true }, { every: 1500, on: () => true })
  const problems = useRead('Topology', 'ListProblems', {}, { every: 1500, on: () => true })
  const history = useRead('Recovery', 'ListRecoveries', { limit: RECOVERIES }, { every: 30000, on: event => event.recovery !== 0 || event.kind === 'acknowledged' })
  const recoveries = history.value?.recoveries, assessments = useAssessments().value?.assessments
  // Without its problems and recoveries, a broken cluster would look healthy.
  const statuses = useMemo(
    () => clusters.value && problems.value && recoveries && clusterStatuses(clusters.value.clusters, problems.value.problems, recoveries, assessments),
    [clusters.value, problems.value, recoveries, assessments],
  )
  const figures = useMemo(() => new Map(clusters.value?.figures.map(one => [one.cluster, one])), [clusters.value])
  if (!statuses || !recoveries) return html`<${Pending} error=${clusters.error ?? problems.error ?? history.error} />`

  const summary = withNodes(headline(statuses), group)
  const nodeProblems = problems.value?.problems.filter(problem => !problem.cluster && !SAID_BY_HEADLINE.includes(problem.code)) ?? []
  const isComplete = recoveries.length < RECOVERIES
  const down = assessments?.filter(({ writes }) => writes === 'down').slice(0, BANNERS_MAX) ?? []
  return html`
    ${down.map(assessment => html`<${Writes} key=${assessment.cluster} assessment=${assessment} />`)}
    <section class="verdict ${summary.level}" aria-live="polite"><h1>${summary.title}</h1>${!down.length && html`<p>${withCode(summary.text)}</p>`}</section>
    ${nodeProblems.map(problem => html`<section class="verdict ${problem.severity === 'critical' ? 'bad' : 'warn'}"><p><strong>${problem.code}</strong>: ${withCode(problem.text)}</p></section>`)}
    <${RunningWork} />
    ${statuses.length === 0 ? isAdmin() && html`<button class="main" onClick=${() => startOperation('discover')}>Add a cluster</button>` : html`
      <${Totals} statuses=${statuses} figures=${figures} recoveries=${recoveries} isComplete=${isComplete} group=${group} />
      <${ClusterList} statuses=${statuses} figures=${figures} isComplete=${isComplete} />`}`
}
