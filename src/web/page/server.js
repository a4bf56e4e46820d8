// The server view: its properties, its recent events and the available actions.

import { Buttons, serverActions, Tags } from './actions.js'
import { mayOperate } from './api.js'
import { HealthBadge, ProblemCard, ReseedCards, useCluster } from './cluster.js'
import { EventList } from './events.js'
import { formatLag, healthOf, isHeldByReseed, lagSeconds, roleLabel } from './health.js'
import { useLive } from './live.js'
import { html } from './preact.js'
import { routeTo } from './routes.js'
import { RunningWork } from './running.js'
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
    ['Promotion rule', member.promotion_rule.replace('_', ' ') + (member.promotion_rule_left_ms === undefined ? '' : ` for another ${formatDuration(member.promotion_rule_left_ms)}`)],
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
  const { value, error } = useCluster(cluster)
  const { events } = useLive()
  if (!value) return html`<p class="quiet">${withCode(error?.message ?? 'Loading …')}</p>`
  const back = html`<p class="crumb"><a href=${routeTo('cluster', nameOf(value))}>← ${nameOf(value)}</a></p>`
  const member = value.members.find(member => [member.address, member.server].includes(address))
  if (!member) return html`${back}<h1>${address}</h1><p>This server is not a member of ${nameOf(value)}.</p>`

  const server = member.address
  const changed = !isHeldByReseed(member) && ['MEMBER_STATE_CHANGED', 'MEMBER_STATE_QUARANTINED'].includes(member.state)
  return html`${back}
    <${WritesOf} cluster=${cluster} />
    <header class="subject stacked">
      <h1 class="name host" aria-label=${server}>${wrapAtDots(server)}</h1>
      <${HealthBadge} ...${healthOf(member)} />
      ${mayOperate(value) && html`<p class="actions"><${Buttons} actions=${serverActions(value, member)} /></p>`}
    </header>
    <${Tags} tags=${member.tags} target=${server} editable=${mayOperate(value)} />
    <${RunningWork} cluster=${value.cluster} />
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
