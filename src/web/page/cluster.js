// The cluster view: problems, the latest recovery, the live replication topology and the available actions.

import { Buttons, clusterActions, Tags } from './actions.js'
import { mayOperate, Refused } from './api.js'
import { openDialog } from './dialog.js'
import { EventList } from './events.js'
import { HealthIcon } from './graph.js'
import { Runbook } from './guide.js'
import { isHeldByReseed, isReseeding } from './health.js'
import { ClusterLag } from './lag.js'
import { branchesOf } from './layout.js'
import { useLive } from './live.js'
import { operations } from './operations.js'
import { html, useEffect, useMemo, useRef, useState } from './preact.js'
import { useRead } from './reads.js'
import { nounOf, ReseedCard } from './reseed.js'
import { currentRoute, navigate, routeTo } from './routes.js'
import { RunningWork } from './running.js'
import { assess, describeReadiness, describeRecovery, hasFault, isUnknown, isUnready, LEVEL_LABELS, lostData, needsAcknowledgement } from './status.js'
import { Topology } from './tree.js'
import { capitalize, formatAgo, formatDuration, nameOf, pluralize, withCode } from './words.js'
import { useAssessments, Writes } from './writes.js'

/** @import { Assessment, Cluster as ClusterInfo, Member, Problem, RecoveryRecord } from 'api' */
/** @import { Branch } from './layout.js' */
/** @import { Level } from './status.js' */

const PROBLEMS_SHOWN = 2
const EVENTS_SHOWN = 30
const RECENT_RESEED_MS = 3_600_000

/** The problems that a server has in the normal course of a reseed. */
const RESEED_PROBLEMS = ['QuarantinedServer', 'UnreachableReplica', 'UnseenServer', 'ReplicaLoginFailed', 'ChangedReplica', 'StoppedReplica', 'LaggingReplica']

/** @param {Problem} problem @param {Member} [member] */
const isPartOfReseed = (problem, member) => Boolean(member && isReseeding(member)) && RESEED_PROBLEMS.includes(problem.code)

/** Says whether an operator has to act on a problem. @param {Problem} problem @param {Member} [member] The affected server. */
function describeRepair(problem, member) {
  if (isPartOfReseed(problem, member)) return 'This is expected during a reseed.'
  // The node lowers the severity of every problem that a downtime excuses.
  if (member?.downtime && problem.severity === 'info') return 'The server is in downtime, so this is only for information.'
  if (problem.repair !== 'nothing') return 'It is repaired automatically once a majority of nodes agrees.'
  const isBeingHandled = problem.code === 'LeftBehindReplica' || (member && isReseeding(member) && problem.code !== 'HistoryRewritten')
  return problem.severity === 'info' || isBeingHandled ? '' : 'It needs manual repair.'
}

/** @param {{ problem: Problem, member?: Member }} props */
export const ProblemCard = ({ problem, member }) => html`<article class="card problem-card ${problem.severity === 'critical' ? 'bad' : problem.severity === 'warning' ? 'warn' : 'note'}">
  <p><strong>${withCode(problem.text)}</strong></p>
  <p class="quiet"><code>${problem.code}</code>, detected by ${problem.nodes.length === 1 ? 'node' : 'nodes'} ${problem.nodes.join(', ')}. ${describeRepair(problem, member)}</p>
  ${!isPartOfReseed(problem, member) && html`<${Runbook} code=${problem.code} />`}
</article>`

/** Shows a recovery while it is running, in cooldown or unacknowledged. @param {{ record: RecoveryRecord, info: ClusterInfo }} props */
function RecoveryCard({ record, info }) {
  const running = record.state === 'RECOVERY_STATE_RUNNING'
  const block = info.blocks.find(block => block.recovery === record.id)
  if (!running && !block && !needsAcknowledgement(record)) return null
  const tone = running ? 'busy' : record.state === 'RECOVERY_STATE_FAILED' ? 'bad' : 'warn'
  return html`<article class="card recovery-card ${tone}">
    <div>
      <p><strong>${withCode(describeRecovery(record))}</strong> <span class="quiet">${formatAgo(record.started_unix_ms)}</span></p>
      ${record.lost && !running && html`<p class=${record.data_loss?.verdict === 'none' ? '' : 'loss'}>${lostData(record) && 'Data was lost. '}${withCode(capitalize(record.data_loss?.text ?? ''))}.</p>`}
      ${record.unprotected && info.durability?.mode === 'unprotected' && html`<p class="loss">${withCode(record.unprotected)}</p>`}
      ${block && html`<p>Cooldown: automatic failover is blocked for another ${formatDuration(block.left_ms)}, or until you acknowledge this recovery.</p>`}
    </div>
    <p class="actions">
      ${!running && mayOperate(info) && html`<button class="main" onClick=${() => openDialog(operations.acknowledge({ recovery: record.id }))}>Acknowledge</button>`}
      <a class="button" href=${routeTo('recovery', record.id)}>View details</a>
    </p>
  </article>`
}

/**
 * Shows the latest reseed of each of these members while it keeps the member out of service. With `recent`, it also shows
 * one that has ended within the last hour.
 * @param {{ cluster: string, members: Member[], recent?: boolean }} props
 */
export function ReseedCards({ cluster, members, recent = false }) {
  const every = members.some(isReseeding) ? 1000 : undefined
  const { value } = useRead('Reseeds', 'ListReseeds', { cluster }, { every, on: event => event.cluster === cluster })
  return members.map(member => {
    const reseed = value?.reseeds.find(one => one.server === member.server)
    const isShown = reseed && (isHeldByReseed(member) || (recent && Date.now() - reseed.started_unix_ms - reseed.took_ms < RECENT_RESEED_MS))
    return isShown && html`<${ReseedCard} key=${reseed.id} reseed=${reseed}
      cancel=${mayOperate(reseed) ? () => openDialog(operations.reseedCancel({ server: reseed.address, id: reseed.id, noun: nounOf(reseed) })) : undefined} />`
  })
}

/** Returns whether no other card says why a cluster is not ready. @param {ClusterInfo} info */
const isUnexplained = info => !info.paused.length && !info.problems.some(({ code }) => code === 'CannotFailOver')

/** Shows the settings and conditions that prevent automatic recovery. @param {{ info: ClusterInfo, name: string }} props */
function SuspensionCards({ info, name }) {
  const scope = { cluster: info.cluster, name }
  const disabled = info.recoveries && !info.recoveries.enabled
  return html`
    ${disabled && html`<article class="card note"><p><strong>Automatic recovery is disabled.</strong> ${info.recoveries?.by}: ${info.recoveries?.why}</p>
      ${mayOperate(info) && html`<p class="actions"><button onClick=${() => openDialog(operations.recoveries({ ...scope, enabled: true }))}>Enable</button></p>`}</article>`}
    ${info.maintenance && html`<article class="card note"><p><strong>In maintenance for another ${formatDuration(info.maintenance.left_ms)}.</strong> ${info.maintenance.by}: ${info.maintenance.why}</p>
      ${mayOperate(info) && html`<p class="actions"><button onClick=${() => openDialog(operations.maintenanceEnd(scope))}>End maintenance</button></p>`}</article>`}
    ${!disabled && !info.maintenance && info.paused.filter(({ reason }) => !['CLUSTER_BLOCKED', 'SLOT_HELD'].includes(reason))
      .map(refusal => html`<article class="card note"><p><strong>Automatic recovery is suspended:</strong> ${withCode(refusal.text)}</p></article>`)}`
}

/** @param {{ level: Level, text: string }} props */
export const HealthBadge = ({ level, text }) => html`<span class="health-badge ${level}"><${HealthIcon} level=${level} />${text}</span>`

/** Returns the health of the whole cluster, by the rules of the overview. @param {ClusterInfo} info @param {RecoveryRecord} [last] @param {Assessment} [assessment] */
const clusterLevel = (info, last, assessment) => assess({ ...info, blocked: info.blocks.length > 0, recoveries_enabled: info.recoveries?.enabled ?? true }, info.problems, last, assessment).level

/** @param {{ info: ClusterInfo, branches: Branch[] }} props */
function Summary({ info, branches }) {
  const { mode = '', acks = 0, conditions = [] } = info.durability ?? {}
  const healthy = branches.filter(({ health }) => ['good', 'note'].includes(health.level)).length
  const durability = mode === 'semi_sync' ? `Semi-sync, waits for ${pluralize(acks, 'replica')}${info.durability?.across_datacenters ? ' in other datacenters' : ''}` : mode === 'unprotected' ? 'Semi-sync degraded' : 'Asynchronous'
  return html`<dl class="cluster-summary">
    <div><dt>Primary</dt><dd class=${info.primary ? 'name' : 'bad'}>${info.primary || 'None'}</dd></div>
    <div><dt>${info.flavor === 'mariadb' ? 'MariaDB' : 'MySQL'} servers</dt><dd>${healthy} of ${branches.length} healthy</dd></div>
    <div><dt>Durability</dt><dd class=${mode === 'unprotected' ? 'warn' : ''}>${durability}${conditions.length > 0 && html` <span title=${conditions.map(({ servers, text }) => `On ${servers.join(', ')}, ${text}.`).join('\n')}>(conditionally protected)</span>`}</dd></div>
    ${info.readiness && html`<div><dt>Failover</dt><dd class=${info.readiness.ready ? '' : hasFault(info.readiness) ? 'bad' : 'warn'}>${info.readiness.ready ? 'Ready' : isUnknown(info.readiness) ? 'Unknown' : 'Not ready'}</dd></div>`}
    <div><dt>Worst lag</dt><dd><${ClusterLag} info=${info} /></dd></div>
  </dl>`
}

/** Shows the most severe problems, and folds the others so that the topology stays in view. @param {{ problems: Problem[], members: Member[], needsOperator: boolean }} props */
function Problems({ problems, members, needsOperator }) {
  const shown = needsOperator ? 0 : PROBLEMS_SHOWN
  const [open, setOpen] = useState(false)
  const cards = (/** @type {Problem[]} */ some) => some.map(problem => html`<${ProblemCard} key=${problem.code + problem.server} problem=${needsOperator ? { ...problem, repair: 'nothing' } : problem}
    member=${members.find(member => member.address === problem.server)} />`)
  const more = problems.slice(shown)
  return html`${cards(problems.slice(0, shown))}
    ${more.length > 0 && html`<details open=${open} onToggle=${(/** @type {any} */ event) => setOpen(event.target.open)}>
      <summary>${pluralize(more.length, shown ? 'more problem' : 'problem')}</summary>${open && cards(more)}
    </details>`}`
}

/**
 * Returns `current`, or the value that was rendered last while updates are held, and the function that holds them.
 * @template T @param {T} current @returns {[T, (held: boolean) => void]}
 */
function useHold(current) {
  const state = useRef({ value: current, held: false }).current
  const [, rerender] = useState({})
  if (!state.held) state.value = current
  return [state.value, held => {
    state.held = held
    if (!held) rerender({})
  }]
}

/** Keeps a cluster current. If it is renamed, the view goes on under its id. @param {string} name */
export function useCluster(name) {
  const id = useRef('')
  const isRelevant = (/** @type {{ cluster: string, alias: string }} */ event) => !event.cluster || [name, id.current].includes(event.cluster) || event.alias === name
  const { value, error } = useRead('Topology', 'GetCluster', { cluster: name }, { every: 1000, on: isRelevant })
  id.current = value?.cluster ?? id.current
  const isRenamed = error instanceof Refused && error.reason === 'NOT_FOUND' && ![name, ''].includes(id.current)
  useEffect(() => void (isRenamed && location.replace(routeTo(...currentRoute().with(1, id.current)))), [isRenamed])
  return { value, error: isRenamed ? undefined : error, isRelevant }
}

/** @param {{ name: string }} props */
export function Cluster({ name: requested }) {
  const { value, error, isRelevant } = useCluster(requested)
  const { value: list } = useRead('Recovery', 'ListRecoveries', { cluster: requested, limit: 20 }, { on: isRelevant })
  const { value: assessed } = useAssessments(requested)
  const { events } = useLive()
  // A drag holds the whole view, because a card that appears above the topology would also move the drop target.
  const [{ info, assessment, recoveries, recentEvents }, hold] = useHold({
    info: value, assessment: assessed?.assessments[0], recoveries: list?.recoveries ?? [], recentEvents: events.filter(event => event.cluster === value?.cluster).slice(-EVENTS_SHOWN).reverse(),
  })
  // Its banner says all that matters then.
  const needsOperator = assessment?.writes === 'down' && !assessment.ends_by_itself
  const branches = useMemo(() => info ? branchesOf(info) : [], [info])
  if (!info) return html`<p class="quiet">${withCode(error?.message ?? 'Loading …')}</p>`

  const name = nameOf(info), last = recoveries.at(0), [usual, rare] = clusterActions(info)
  const scope = { cluster: info.cluster, name }
  const level = clusterLevel(info, last, assessment)
  const reseeded = info.members.filter(isHeldByReseed)
  const addresses = (/** @type {Member[]} */ members) => members.map(member => member.address)

  return html`
    <header class="subject">
      <h1 class="unbroken">${name}</h1>
      <${HealthBadge} level=${level} text=${LEVEL_LABELS[level]} />
      <p class="actions">
        <a class="button" href=${routeTo('plan', name)}>Failover plan</a>
        <${Buttons} actions=${usual} />
      </p>
    </header>
    <${Writes} assessment=${assessment} />
    <${Summary} info=${info} branches=${branches} />
    ${!needsOperator && info.recovery === undefined && isUnready(info.readiness) && isUnexplained(info) && html`<article class="card note"><p>${withCode(describeReadiness(info.readiness))}</p></article>`}
    ${!needsOperator && recoveries.filter(record => record === last || info.blocks.some(block => block.recovery === record.id))
      .map(record => html`<${RecoveryCard} key=${record.id} record=${record} info=${info} />`)}
    <${RunningWork} cluster=${info.cluster} />
    ${reseeded.length > 0 && html`<${ReseedCards} cluster=${info.cluster} members=${reseeded} />`}
    <${Problems} problems=${info.problems} members=${info.members} needsOperator=${needsOperator} />
    ${Boolean(info.readiness?.unmatchable?.length) && html`<article class="card note"><p>A failover leaves these replicas stopped if they are behind: ${info.readiness?.unmatchable.join(', ')}.</p></article>`}
    ${info.readiness?.warnings?.map((warning) => html`<article class="card note"><p>${warning}.</p></article>`)}
    ${info.readiness?.ready && isUnready(info.datacenter_readiness) && html`<article class="card note"><p>${withCode(describeReadiness(info.datacenter_readiness))}</p></article>`}
    ${!needsOperator && html`<${SuspensionCards} info=${info} name=${name} />`}
    <${Topology} branches=${branches} label=${`Servers of ${name}`} hold=${hold} editable=${mayOperate(info)}
      open=${(/** @type {Member} */ member) => navigate(routeTo('server', name, member.address))}
      move=${(/** @type {Member[]} */ moved, /** @type {Member | undefined} */ target) => openDialog(operations.move({ ...scope, servers: addresses(moved), below: target?.address }))}
      promote=${(/** @type {Member} */ member) => openDialog(operations.switchover({ ...scope, to: member.address }))}
      drain=${(/** @type {Member[]} */ members) => openDialog(operations.drain({ servers: addresses(members) }))} />
    <section><h2>Settings</h2>
      <${Tags} tags=${info.tags} target=${info.cluster} name=${name} editable=${mayOperate(info)} />
      <p class="actions"><a class="button" href=${routeTo('policy', name)}>Policy of this cluster</a><${Buttons} actions=${rare} /></p>
    </section>
    <section><h2>Recent events</h2><${EventList} events=${recentEvents} /></section>`
}
