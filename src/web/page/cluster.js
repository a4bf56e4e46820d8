// The cluster view: problems, the latest recovery, the live replication tree and the available actions.

import { openDialog } from './dialog.js'
import { Runbook } from './guide.js'
import { EventList } from './events.js'
import { useLive } from './live.js'
import { operations } from './operations.js'
import { html, useRef, useState } from './preact.js'
import { useRead } from './reads.js'
import { navigate, routeTo } from './routes.js'
import { needsAcknowledgement, describeRecovery } from './status.js'
import { datacenterColours, Tree } from './tree.js'
import { formatAgo, nameOf, formatDuration } from './words.js'

/** @import { Cluster as ClusterInfo, Member, Problem, RecoveryRecord } from 'api' */

const DURABILITY = { async: 'asynchronous', semi_sync: 'semi-sync', unprotected: 'semi-sync degraded' }

/** @param {{ problem: Problem }} props */
export const ProblemCard = ({ problem }) => html`<article class="card ${problem.severity === 'critical' ? 'bad' : problem.severity === 'warning' ? 'warn' : 'note'}">
  <p><strong>${problem.text}</strong></p>
  <p class="quiet"><code>${problem.code}</code>, detected by node ${problem.nodes.join(', ')}. ${problem.repair !== 'nothing' ? 'It is repaired automatically once a majority of nodes agrees.' : 'It needs manual repair.'}</p>
  <${Runbook} code=${problem.code} />
</article>`

/** Shows the latest recovery while it is running, in cooldown or unacknowledged. @param {{ record: RecoveryRecord, info: ClusterInfo }} props */
function RecoveryCard({ record, info }) {
  const running = record.state === 'RECOVERY_STATE_RUNNING'
  const block = info.blocks.find(block => block.recovery === record.id)
  if (!running && !block && !needsAcknowledgement(record)) return null
  const tone = running ? 'busy' : record.state === 'RECOVERY_STATE_FAILED' ? 'bad' : 'warn'
  return html`<article class="card ${tone}">
    <p><strong>${describeRecovery(record)}</strong> <span class="quiet">${formatAgo(record.started_unix_ms)}</span></p>
    ${record.lost && html`<p class="loss">Lost transactions: <code>${record.lost}</code></p>`}
    ${record.unprotected && html`<p class="loss">${record.unprotected}</p>`}
    ${block && html`<p>Cooldown: automatic failover is blocked for another ${formatDuration(block.left_ms)}, or until you acknowledge this recovery.</p>`}
    <p class="actions">
      ${!running && html`<button class="main" onClick=${() => openDialog(operations.acknowledge({ recovery: record.id }))}>Acknowledge</button>`}
      <a class="button" href=${routeTo('recovery', record.id)}>View details</a>
    </p>
  </article>`
}

/** Shows the settings and conditions that prevent automatic recovery. @param {{ info: ClusterInfo, name: string }} props */
function SuspensionCards({ info, name }) {
  const scope = { cluster: info.cluster, name }
  const disabled = info.recoveries && !info.recoveries.enabled
  return html`
    ${disabled && html`<article class="card note"><p><strong>Automatic recovery is disabled.</strong> ${info.recoveries?.by}: ${info.recoveries?.why}</p>
      <p class="actions"><button onClick=${() => openDialog(operations.recoveries({ ...scope, enabled: true }))}>Enable</button></p></article>`}
    ${info.maintenance && html`<article class="card note"><p><strong>In maintenance for another ${formatDuration(info.maintenance.left_ms)}.</strong> ${info.maintenance.by}: ${info.maintenance.why}</p>
      <p class="actions"><button onClick=${() => openDialog(operations.maintenanceEnd(scope))}>End maintenance</button></p></article>`}
    ${!disabled && !info.maintenance && info.paused.filter(({ reason }) => !['CLUSTER_BLOCKED', 'SLOT_HELD'].includes(reason))
      .map(refusal => html`<article class="card note"><p><strong>Automatic recovery is suspended:</strong> ${refusal.text}</p></article>`)}`
}

/** @param {{ name: string }} props */
export function Cluster({ name: requested }) {
  const id = useRef('')
  const isRelevant = (/** @type {{ cluster: string, alias: string }} */ event) => !event.cluster || [requested, id.current].includes(event.cluster) || event.alias === requested
  const { value: info, error } = useRead('Topology', 'GetCluster', { cluster: requested }, { every: 1000, on: isRelevant })
  const { value: list } = useRead('Recovery', 'ListRecoveries', { cluster: requested, limit: 5 }, { on: isRelevant })
  const { events } = useLive()
  const [selection, select] = useState(/** @type {string[]} */ ([]))
  if (!info) return html`<p class="quiet">${error?.message ?? 'Loading …'}</p>`

  id.current = info.cluster
  const name = nameOf(info)
  const scope = { cluster: info.cluster, name }
  const last = list?.recoveries[0]
  const members = info.members.filter(member => selection.includes(member.server))
  const datacenters = [...datacenterColours(info.members)]
  const recentEvents = events.filter(event => event.cluster === info.cluster).slice(-15).reverse()
  const move = (/** @type {Member[]} */ moved, /** @type {Member | undefined} */ target) =>
    openDialog(operations.move({ ...scope, servers: moved.map(member => member.address), below: target?.address }))

  return html`
    <header class="title">
      <h1>${name}</h1>
      <p class="quiet">${info.flavor === 'mariadb' ? 'MariaDB' : 'MySQL'}, ${DURABILITY[/** @type {keyof typeof DURABILITY} */ (info.durability?.mode)] ?? ''}${info.durability?.may_start_writable?.length ? ' (conditionally protected)' : ''}${info.primary ? html`, primary <span class="name">${info.primary}</span>` : ', no primary'}</p>
      <p class="actions">
        <button onClick=${() => openDialog(operations.switchover(scope))}>Switch over</button>
        <button onClick=${() => openDialog(operations.failover(scope))}>Force failover</button>
        <button onClick=${() => openDialog(operations.semiSync({ ...scope, acks: info.durability?.acks || 1 }))}>Semi-sync</button>
        ${!info.maintenance && html`<button onClick=${() => openDialog(operations.maintenance(scope))}>Maintenance</button>`}
        <a class="button" href=${routeTo('plan', name)}>Failover plan</a>
      </p>
    </header>
    ${last && html`<${RecoveryCard} record=${last} info=${info} />`}
    ${info.problems.map(problem => html`<${ProblemCard} key=${problem.code + problem.server} problem=${problem} />`)}
    <${SuspensionCards} info=${info} name=${name} />
    ${!info.problems.length && info.recovery === undefined && !info.blocks.length && html`<p class="fine">No problems detected.</p>`}
    <section aria-label="Servers">
      <div class="tools">
        ${datacenters.length > 1 && datacenters.map(([dc, colour]) => html`<span class="legend"><i class="dc ${colour}"></i>${dc}</span>`)}
        ${members.length > 0 ? html`
          <strong>${members.length} selected</strong>
          <button onClick=${() => move(members, undefined)}>Move below …</button>
          <button onClick=${() => openDialog(operations.drain({ servers: members.map(member => member.address) }))}>Drain</button>
          <button onClick=${() => select([])}>Clear selection</button>`
        : html`<span class="quiet wide">Drag a server onto its new source. Ctrl-click or press Space to select several.</span>`}
      </div>
      <${Tree} members=${info.members} label=${`Servers of ${name}`} selection=${members}
        select=${(/** @type {Member[]} */ selected) => select(selected.map(member => member.server))}
        open=${(/** @type {Member} */ member) => navigate(routeTo('server', name, member.address))} move=${move}
        promote=${(/** @type {Member} */ member) => openDialog(operations.switchover({ ...scope, to: member.address }))} />
    </section>
    <section><h2>Recent events</h2><${EventList} events=${recentEvents} /></section>`
}
