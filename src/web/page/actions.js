// What the caller can do with a cluster or a server. The views show these as buttons, and the palette finds them.

import { isAdmin, mayOperate, mayOperateAll, mayOperateSome } from './api.js'
import { openDialog } from './dialog.js'
import { isHeldByReseed, isReseeding } from './health.js'
import { operations } from './operations.js'
import { html } from './preact.js'
import { nameOf } from './words.js'

/** @import { Cluster, Member } from 'api' */
/** @import { Operation } from './operations.js' */
/** @typedef {[label: string, operation: Operation]} Action */

/** @param {(Action | false | undefined)[]} actions */
const offered = actions => /** @type {Action[]} */ (actions.filter(Boolean))

export const fleetActions = () => offered([
  isAdmin() && ['Add a cluster', operations.discover({})],
  mayOperateSome() && ['Evacuate a datacenter', operations.evacuate({})],
  mayOperateSome() && ['Return a datacenter to service', operations.refill({})],
  mayOperateAll() && ['Acknowledge all recoveries', operations.acknowledge({})],
  mayOperateAll() && ['Enable recovery for all clusters', operations.recoveries({ enabled: true })],
  mayOperateAll() && ['Disable recovery for all clusters', operations.recoveries({ enabled: false })],
])

/** Returns the usual actions of a cluster, and the rare ones. @param {Cluster} info */
export function clusterActions(info) {
  if (!mayOperate(info)) return [[], []]
  const scope = { cluster: info.cluster, name: nameOf(info) }
  return [offered([
    ['Semi-sync', operations.semiSync({ ...scope, acks: info.durability?.acks || 1, across_datacenters: info.durability?.across_datacenters })],
    !info.maintenance && ['Maintenance', operations.maintenance(scope)],
    ['Switch over', operations.switchover(scope)],
    ['Force failover', operations.failover(scope)],
  ]), offered([
    ['Tag', operations.tag({ target: info.cluster, name: scope.name })],
    ['Rename', operations.alias({ ...scope, alias: info.alias })],
    info.recoveries?.enabled && ['Disable recovery', operations.recoveries({ ...scope, enabled: false })],
    isAdmin() && ['Forget', operations.forget(scope)],
  ])]
}

/** @param {Cluster} info @param {Member} member */
export function serverActions(info, member) {
  if (!mayOperate(info)) return []
  const scope = { cluster: info.cluster, name: nameOf(info) }, { address: server, live } = member
  const isPrimary = member.role === 'ROLE_PRIMARY', isReplica = !isPrimary && !isHeldByReseed(member), hasChannel = isReplica && Boolean(live?.receiver)
  const isQuarantined = member.state === 'MEMBER_STATE_QUARANTINED'
  return offered([
    isReplica && ['Promote to primary', operations.switchover({ ...scope, to: server })],
    isReplica && ['Move below …', operations.move({ ...scope, servers: [server] })],
    isReplica && (member.role === 'ROLE_DETACHED' ? ['Attach', operations.attach({ server })] : ['Detach', operations.detach({ server })]),
    hasChannel && !(live?.receiver === 'running' && live.applier_running) && ['Start replication', operations.replication({ server, start: true })],
    hasChannel && (live?.receiver !== 'stopped' || live.applier_running) && ['Stop replication', operations.replication({ server, start: false })],
    live?.fresh && (live.writable ? ['Make read-only', operations.readOnly({ server, on: true })] : isPrimary && ['Make writable', operations.readOnly({ server, on: false })]),
    member.depth > 1 && ['Swap with source', operations.swap({ server })],
    info.members.filter(other => other.source_server === member.server).length > 1 && ['Regroup replicas', operations.regroup({ server })],
    member.role === 'ROLE_INTERMEDIATE' && ['Move replicas away', operations.clear({ server })],
    member.drained || member.downtime ? ['Return to service', operations.return({ servers: [server] })] : ['Drain', operations.drain({ servers: [server] })],
    isReplica && (isQuarantined || Boolean(live?.gtid_ahead)) && ['Rewind', operations.rewind({ server })],
    !isPrimary && !isReseeding(member) && ['Reseed', operations.reseed({ server, cluster: info.cluster })],
    !isHeldByReseed(member) && (isQuarantined || member.state === 'MEMBER_STATE_CHANGED') && ['Confirm', operations.confirm({ server })],
    !member.drained && (member.downtime ? ['End downtime', operations.downtimeEnd({ server })] : ['Downtime', operations.downtime({ server })]),
    ['Promotion rule', operations.rule({ server, rule: member.promotion_rule, leftMs: member.promotion_rule_left_ms })],
    ['Tag', operations.tag({ target: server })],
    !isPrimary && ['Forget', operations.forget({ ...scope, server })],
  ])
}

/** @param {{ actions: Action[] }} props */
export const Buttons = ({ actions }) =>
  actions.map(([label, operation]) => html`<button key=${label} class=${operation.destructive ? 'destructive' : ''} onClick=${() => openDialog(operation)}>${label}</button>`)

/** Shows the tags of a cluster or a server. A click changes one. @param {{ tags?: Record<string, string>, target: string, name?: string, editable: boolean }} props */
export const Tags = ({ tags = {}, target, name, editable }) => Object.keys(tags).length ? html`<ul class="tags" aria-label="Tags">
  ${Object.entries(tags).sort().map(([tag, value]) => {
    const text = value ? `${tag}=${value}` : tag
    return html`<li>${editable ? html`<button onClick=${() => openDialog(operations.tag({ target, name, tag, value }))}>${text}</button>` : html`<code>${text}</code>`}</li>`
  })}
</ul>` : null
