// The totals of the overview: clusters, servers, durability, lag, recent failovers and the nodes of the group.

import { formatLag } from './lag.js'
import { html } from './preact.js'
import { routeTo } from './routes.js'
import { isFailover, LEVEL_LABELS, LEVELS, needsAcknowledgement, nodeLevel, quorumStatus } from './status.js'
import { enumLabel, pluralize } from './words.js'

/** @import { ClusterFigures, GroupStatus, RecoveryRecord } from 'api' */
/** @import { ClusterStatus } from './status.js' */
/** @import { ComponentChildren } from './preact.js' */

const DAY_MS = 86_400_000

/** @param {{ label: string, value: ComponentChildren, tone?: string, children: ComponentChildren }} props `tone` colours the note. */
const Total = ({ label, value, tone = '', children }) => html`<li class="panel total">
  <span class="total-label">${label}</span> <strong>${value}</strong> <span class="total-note ${tone}">${children}</span>
</li>`

/** @param {{ group?: GroupStatus }} props */
function NodesTotal({ group }) {
  if (!group) return html`<${Total} label="Nodes" value="–">state unknown<//>`
  const { level } = quorumStatus(group)
  const reachable = group.nodes.filter(node => nodeLevel(node) === 'good')
  const dots = group.nodes.map(node => html`<i class="dot ${nodeLevel(node)}" title=${`Node ${node.id}: ${enumLabel(node.role)}`}></i>`)
  const note = !group.leader ? 'no leader' : level === 'good' ? `node ${group.leader} is the leader` : `${group.nodes.length - reachable.length} unreachable`
  return html`<${Total} label="Nodes" value=${html`${reachable.length}<small> of ${group.nodes.length}</small><span class="dots">${dots}</span>`} tone=${level === 'good' ? '' : level}>
    <a href=${routeTo('nodes')}>${note}</a>
  <//>`
}

/**
 * @param {{ statuses: ClusterStatus[], figures: Map<string, ClusterFigures>, recoveries: RecoveryRecord[], isComplete: boolean, group?: GroupStatus }} props
 *   `isComplete` says whether `recoveries` goes back to the oldest one that is kept.
 */
export function Totals({ statuses, figures, recoveries, isComplete, group }) {
  const count = (/** @type {(status: ClusterStatus) => unknown} */ test) => statuses.filter(test).length
  const levels = LEVELS.map(level => ({ level, clusters: count(status => status.level === level) })).filter(({ clusters }) => clusters)
  const servers = statuses.reduce((sum, { cluster }) => sum + cluster.members, 0)
  const unhealthy = [...figures.values()].reduce((sum, one) => sum + one.unhealthy_members, 0)
  const semiSync = count(({ cluster }) => cluster.durability === 'semi_sync'), degraded = count(({ cluster }) => cluster.durability === 'unprotected')
  const lagOf = (/** @type {ClusterStatus} */ { cluster }) => figures.get(cluster.cluster)?.worst_lag_s
  const slowest = statuses.reduce((worst, status) => (lagOf(status) ?? -1) > (lagOf(worst) ?? -1) ? status : worst)
  const lag = lagOf(slowest)
  const recent = recoveries.filter(record => Date.now() - record.started_unix_ms < DAY_MS)
  const failovers = `${recent.filter(isFailover).length}${!isComplete && recent.length === recoveries.length ? '+' : ''}`
  const unacknowledged = recoveries.filter(needsAcknowledgement).length

  return html`<ul class="totals" aria-label="Totals">
    <${Total} label="Clusters" value=${html`${statuses.length}<span class="shares">${levels.map(({ level, clusters }) => html`<i class=${level} style=${{ flexGrow: clusters }}></i>`)}</span>`}>
      ${levels.map(({ level, clusters }) => `${clusters}\u00a0${LEVEL_LABELS[level]}`).join(', ')}
    <//>
    <${Total} label="Servers" value=${servers} tone=${unhealthy ? 'warn' : ''}>${unhealthy ? `${unhealthy} unhealthy` : figures.size ? 'all healthy' : ''}<//>
    <${Total} label="With semi-sync" value=${html`${semiSync}<small> of ${statuses.length}</small>`} tone=${degraded ? 'warn' : ''}>
      ${degraded ? `${degraded} unprotected` : semiSync === statuses.length ? 'every cluster' : `${statuses.length - semiSync} asynchronous`}
    <//>
    <${Total} label="Worst lag" value=${lag === undefined ? '–' : formatLag(lag)}>${lag ? `in ${slowest.name}` : lag === 0 ? 'no measurable lag' : 'not measured'}<//>
    <${Total} label="Failovers in 24 h" value=${failovers} tone=${unacknowledged ? 'warn' : ''}>
      ${unacknowledged ? html`<a href=${routeTo('recoveries')}>${pluralize(unacknowledged, 'awaits', 'await')} review</a>` : 'none to review'}
    <//>
    <${NodesTotal} group=${group} />
  </ul>`
}
