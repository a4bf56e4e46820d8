// The server view: its properties, its recent events and the available actions.

import { mayOperate } from './api.js'
import { HealthBadge, ProblemCard, ReseedCards } from './cluster.js'
import { openDialog } from './dialog.js'
import { EventList } from './events.js'
import { formatLag, healthOf, isHeldByReseed, isReseeding, lagSeconds, roleLabel } from './health.js'
import { useLive } from './live.js'
import { operations } from './operations.js'
import { html } from './preact.js'
import { useRead } from './reads.js'
import { routeTo } from './routes.js'
import { enumLabel, formatDuration, nameOf, withCode } from './words.js'
import { WritesOf } from './writes.js'

/** @import { Member } from 'api' */

/** The properties whose values are too long for a column. */
const LONG_PROPERTIES = ['Executed GTIDs', 'Errant GTIDs', 'Identity']

/** Returns the properties to show. An unknown value is `undefined`, never false or zero. @param {Member} member @returns {[string, string | number | undefined][]} */
function properties(member) {
  const live = member.live
  const yesNo = (/** @type {boolean | undefined} */ value) => value === undefined ? undefined : value ? 'yes' : 'no'
  return [
    ['Role', roleLabel(member)],
    ['Replicates from', member.source],
    ['Replication lag', formatLag(lagSeconds(member))],
    ['Configured delay', live?.delay_s ? formatLag(live.delay_s) : undefined],
    ['Lag measured by', live?.lag_by && [live.lag_by === 'server' ? 'the server itself' : live.lag_by, live.lag_by_why].filter(Boolean).join(': ')],
    ['Writable', yesNo(live?.writable)],
    ['IO thread', live && [live.receiver, live.receiver_error].filter(Boolean).join(': ')],
    ['SQL thread', live?.applier_running === undefined ? undefined : live.applier_running ? 'running' : `stopped${live.applier_error && `: ${live.applier_error}`}`],
    ['Promotion rule', member.promotion_rule.replace('_', ' ')],
    ['Datacenter', member.datacenter],
    ['Version', member.version],
    ['Connections', live?.connections === undefined ? undefined : `${live.connections}${live.max_connections ? ` of ${live.max_connections}` : ''}`],
    ['Binary log', live && (live.log_bin ? `${live.binlog_format}${live.log_replica_updates ? ', logs replica updates' : ''}` : 'off')],
    ['Semi-sync', live && [live.semi_sync_source && 'as source', live.semi_sync_replica && 'as replica'].filter(Boolean).join(', ')],
    ['sync_binlog', live?.sync_binlog],
    ['flush_log_at_trx_commit', live?.flush_log_at_trx_commit],
    ['Other binlog clients', live?.dump_clients.join(', ')],
    ['Server ID', member.server_id],
    ['Last probe', member.last_attempt && `${member.last_attempt}${member.last_attempt_age_ms === undefined ? '' : `, ${formatDuration(member.last_attempt_age_ms)} ago`}`],
    ['Executed GTIDs', live?.gtid_executed],
    ['Errant GTIDs', live?.gtid_ahead],
    ['Identity', member.server],
  ]
}

/** Lets a long host name wrap after its dots, and nowhere else. @param {string} address */
const wrapAtDots = address => address.split(/(?<=\.)(?=\D)/).map(part => html`<span>${part}</span><wbr />`)

/** @param {{ cluster: string, address: string }} props */
export function Server({ cluster, address }) {
  const { value, error } = useRead('Topology', 'GetCluster', { cluster }, { every: 1000, on: event => event.alias === cluster || event.cluster === cluster })
  const { events } = useLive()
  if (!value) return html`<p class="quiet">${withCode(error?.message ?? 'Loading …')}</p>`
  const back = html`<p class="crumb"><a href=${routeTo('cluster', nameOf(value))}>← ${nameOf(value)}</a></p>`
  const member = value.members.find(member => [member.address, member.server].includes(address))
  if (!member) return html`${back}<h1>${address}</h1><p>This server is not a member of ${nameOf(value)}.</p>`

  const server = member.address, replicas = value.members.filter(other => other.source_server === member.server).length
  const scope = { cluster: value.cluster, name: nameOf(value) }
  const isReplicating = member.live?.receiver === 'running' && member.live.applier_running
  const changed = !isHeldByReseed(member) && ['MEMBER_STATE_CHANGED', 'MEMBER_STATE_QUARANTINED'].includes(member.state)
  return html`${back}
    <${WritesOf} cluster=${cluster} />
    <header class="subject stacked">
      <h1 class="name host">${wrapAtDots(server)}</h1>
      <${HealthBadge} ...${healthOf(member)} />
      ${mayOperate(value) && html`<p class="actions">
        ${member.role !== 'ROLE_PRIMARY' && !isHeldByReseed(member) && html`
          <button onClick=${() => openDialog(operations.switchover({ ...scope, to: server }))}>Promote to primary</button>
          <button onClick=${() => openDialog(operations.move({ ...scope, servers: [server] }))}>Move below …</button>
          ${member.role === 'ROLE_DETACHED'
            ? html`<button onClick=${() => openDialog(operations.attach({ server }))}>Attach</button>`
            : html`<button class="destructive" onClick=${() => openDialog(operations.detach({ server }))}>Detach</button>`}`}
        ${member.role !== 'ROLE_PRIMARY' && member.live?.receiver && !isHeldByReseed(member) && html`
          ${!isReplicating && html`<button onClick=${() => openDialog(operations.replication({ server, start: true }))}>Start replication</button>`}
          ${(member.live.receiver !== 'stopped' || member.live.applier_running) && html`<button class="destructive" onClick=${() => openDialog(operations.replication({ server, start: false }))}>Stop replication</button>`}`}
        ${member.depth > 1 && html`<button onClick=${() => openDialog(operations.swap({ server }))}>Swap with source</button>`}
        ${replicas > 1 && html`<button onClick=${() => openDialog(operations.regroup({ server }))}>Regroup replicas</button>`}
        ${member.role === 'ROLE_INTERMEDIATE' && html`<button onClick=${() => openDialog(operations.clear({ server }))}>Move replicas away</button>`}
        ${member.downtime
          ? html`<button onClick=${() => openDialog(operations.return({ servers: [server] }))}>Return to service</button>`
          : html`<button onClick=${() => openDialog(operations.drain({ servers: [server] }))}>Drain</button>`}
        ${member.role !== 'ROLE_PRIMARY' && !isHeldByReseed(member) && (member.state === 'MEMBER_STATE_QUARANTINED' || member.live?.gtid_ahead) && html`
          <button class="destructive" onClick=${() => openDialog(operations.rewind({ server }))}>Rewind</button>`}
        ${member.role !== 'ROLE_PRIMARY' && !isReseeding(member) && html`<button class="destructive" onClick=${() => openDialog(operations.reseed({ server, cluster: value.cluster }))}>Reseed</button>`}
        ${changed && html`<button class="destructive" onClick=${() => openDialog(operations.confirm({ server }))}>Confirm</button>`}
        ${member.downtime
          ? html`<button onClick=${() => openDialog(operations.downtimeEnd({ server }))}>End downtime</button>`
          : html`<button onClick=${() => openDialog(operations.downtime({ server }))}>Downtime</button>`}
        <button onClick=${() => openDialog(operations.rule({ server, rule: member.promotion_rule }))}>Promotion rule</button>
        ${member.role !== 'ROLE_PRIMARY' && html`<button class="destructive" onClick=${() => openDialog(operations.forget({ ...scope, server }))}>Forget</button>`}
      </p>`}
    </header>
    ${member.standing_order === 'waiting' && html`<p class="card bad"><strong>Fence pending.</strong> This former primary has not been made read-only yet, and may still accept writes. The first node that reaches it fences it.</p>`}
    <${ReseedCards} cluster=${value.cluster} members=${[member]} recent />
    ${changed && member.state_text && html`<p class="card warn"><strong>Why it is ${member.state === 'MEMBER_STATE_CHANGED' ? 'not trusted' : enumLabel(member.state)}:</strong> ${withCode(member.state_text)}</p>`}
    ${member.downtime && html`<article class="card note"><p><strong>In downtime for another ${formatDuration(member.downtime.left_ms)}.</strong> ${member.downtime.by}: ${member.downtime.why}</p></article>`}
    ${value.problems.filter(problem => problem.server === server).map(problem => html`<${ProblemCard} problem=${problem} member=${member} />`)}
    ${member.live && !member.live.fresh && html`<p class="card warn">This server is not responding. The data below is ${formatDuration(member.live.age_ms)} old.</p>`}
    <dl class="facts panel server-properties">${properties(member).filter(([, property]) => property !== undefined && property !== '').map(([name, property]) =>
      html`<div class=${LONG_PROPERTIES.includes(name) ? 'whole-row' : ''}><dt>${name}</dt><dd>${withCode(String(property))}</dd></div>`)}</dl>
    <section><h2>Recent events</h2><${EventList} events=${events.filter(event => event.server === server || event.text.includes(server)).slice(-30).reverse()} /></section>`
}
