// Computes the status of each cluster, and the headline that tells an on-call engineer whether action is
// needed.

import { capitalize, pluralize, listed, nameOf, enumLabel, formatDuration } from './words.js'

/** @import { Assessment, ClusterSummary, GroupStatus, Problem, Readiness, RecoveryRecord } from 'api' */

/**
 * `bad`: needs an operator now. `busy`: a recovery is running. `warn`: available, but should be reviewed. `note`: informational,
 * or deliberately configured. `good`: healthy.
 * @typedef {'bad' | 'busy' | 'warn' | 'note' | 'good'} Level
 * @typedef {{ cluster: ClusterSummary, name: string, level: Level, text: string, lastFailover?: RecoveryRecord }} ClusterStatus
 */

/** @type {Level[]} Worst first. */
export const LEVELS = ['bad', 'busy', 'warn', 'note', 'good']

/** Text labels, so that the level does not depend on colour alone. @type {Record<Level, string>} */
export const LEVEL_LABELS = { bad: 'critical', busy: 'recovering', warn: 'warning', note: 'info', good: 'healthy' }

/** Returns the addresses of the servers that a switchover could not attach to the primary. @param {RecoveryRecord} r */
export const leftBehindBySwitchover = r => r.kind === 'KIND_SWITCHOVER' ? r.left_behind.map(({ address }) => address) : []

/** Describes a recovery in one sentence. @param {RecoveryRecord} r */
export function describeRecovery(r) {
  const isSwitchover = r.kind === 'KIND_SWITCHOVER'
  const behind = leftBehindBySwitchover(r)
  const caveat = behind.length ? `, but ${listed(behind)} ${behind.length === 1 ? 'was' : 'were'} left behind` : ''
  switch (r.state) {
    case 'RECOVERY_STATE_RUNNING':
      if (r.fence_unknown) return `It is not yet known whether ${r.old_primary} is writable again: ${r.reason || r.given_up}`
      if (r.given_up) return `Rolling back: ${r.given_up}`
      return isSwitchover ? `${r.old_primary} is handing over${r.new_primary && ` to ${r.new_primary}`}` : `${r.old_primary} is being replaced${r.new_primary && ` by ${r.new_primary}`}`
    case 'RECOVERY_STATE_SUCCEEDED':
      return `${r.new_primary} ${isSwitchover ? 'took over from' : 'replaced'} ${r.old_primary} in ${formatDuration(r.took_ms)}${caveat}`
    case 'RECOVERY_STATE_CANCELLED':
      return `${isSwitchover ? 'Switchover' : 'Failover'} cancelled, no server was promoted${caveat}: ${r.reason}`
    default:
      return `${isSwitchover ? 'Switchover' : 'Failover'} ${enumLabel(r.state)}: ${r.reason}`
  }
}

/** Returns whether a recovery is an unplanned change of the primary, or an attempt at one. @param {RecoveryRecord} r */
export const isFailover = r => r.kind !== 'KIND_SWITCHOVER' && r.state !== 'RECOVERY_STATE_CANCELLED'

/** Returns whether a finished failover has not been acknowledged yet. @param {RecoveryRecord} r */
export const needsAcknowledgement = r => !r.acknowledged && r.state !== 'RECOVERY_STATE_RUNNING' && r.kind !== 'KIND_SWITCHOVER'

/** Returns whether a primary would not be replaced. @param {Readiness | undefined} readiness */
export const isUnready = readiness => readiness?.ready === false

/** Returns whether a fault, and not an operator's choice, prevents a failover. @param {Readiness | undefined} readiness */
export const hasFault = readiness => Boolean(readiness?.obstacles.some(obstacle => obstacle.severity === 'warning'))

/** Returns whether the node lacks the readings for an answer. @param {Readiness} readiness */
export const isUnknown = readiness => !readiness.ready && readiness.obstacles.every(obstacle => obstacle.reason === 'NOT_PROBED')

/** Says why a primary would not be replaced, and what to do. @param {Readiness | undefined} readiness */
export function describeReadiness(readiness) {
  const { text = '', fix = '' } = readiness?.obstacles[0] ?? {}
  return `${readiness && isUnknown(readiness) ? 'It is unknown whether it can' : 'Cannot'} fail over${readiness?.datacenter ? ` if ${readiness.datacenter} is lost` : ''}: ${text}.${fix && ` ${fix}.`}`
}

/**
 * Returns the severity of a cluster and its cause, for both the overview and the cluster view.
 * @param {Pick<ClusterSummary, 'recovery' | 'blocked' | 'recoveries_enabled' | 'readiness' | 'datacenter_readiness'>} cluster
 * @param {Problem[]} problems The cluster's problems, most severe first. @param {RecoveryRecord | undefined} last Its latest recovery.
 * @param {Assessment} [assessment] Whether it takes writes, which comes before everything else.
 * @returns {{ level: Level, text: string }}
 */
export function assess(cluster, problems, last, assessment) {
  if (assessment?.writes === 'down') return { level: assessment.ends_by_itself ? 'busy' : 'bad', text: `Writes are down: ${assessment.why}` }
  if (cluster.recovery !== undefined) {
    const text = last?.id === cluster.recovery ? describeRecovery(last) : 'A recovery is running'
    return { level: last?.fence_unknown ? 'bad' : 'busy', text }
  }
  const worst = problems[0]
  if (worst?.severity === 'critical') return { level: 'bad', text: worst.text }
  if (last && needsAcknowledgement(last) && last.state === 'RECOVERY_STATE_FAILED') return { level: 'bad', text: describeRecovery(last) }
  if (assessment?.writes === 'unknown') return { level: 'warn', text: capitalize(assessment.why) }
  if (hasFault(cluster.readiness)) return { level: 'warn', text: describeReadiness(cluster.readiness) }
  if (cluster.blocked) return { level: 'warn', text: `In cooldown until acknowledged${last ? `: ${describeRecovery(last)}` : ''}` }
  if (worst?.severity === 'warning') return { level: 'warn', text: worst.text }
  if (!cluster.recoveries_enabled) return { level: 'note', text: 'Automatic recovery is disabled' }
  const unready = [cluster.readiness, cluster.datacenter_readiness].find(isUnready)
  if (unready) return { level: 'note', text: describeReadiness(unready) }
  if (worst) return { level: 'note', text: worst.text }
  return { level: 'good', text: '' }
}

/** Returns a key for natural sort order. Creating an `Intl.Collator` would take longer than the whole sort. @param {string} name */
const sortKey = name => name.toLowerCase().replace(/\d+/g, digits => digits.padStart(12, '0'))

/**
 * Returns the status of all clusters, most severe first.
 * @param {ClusterSummary[]} clusters @param {Problem[]} problems @param {RecoveryRecord[]} recoveries Newest first.
 * @param {Assessment[]} [assessments] @returns {ClusterStatus[]}
 */
export function clusterStatuses(clusters, problems, recoveries, assessments = []) {
  const assessmentOf = new Map(assessments.map(assessment => [assessment.cluster, assessment]))
  const problemsByCluster = Map.groupBy(problems, problem => problem.cluster)
  /** @type {Map<string, RecoveryRecord>} */
  const newest = new Map()
  /** @type {Map<string, RecoveryRecord>} */
  const failovers = new Map()
  for (const recovery of recoveries.toReversed()) {
    newest.set(recovery.cluster, recovery)
    if (isFailover(recovery)) failovers.set(recovery.cluster, recovery)
  }
  const rank = (/** @type {ClusterStatus} */ status) => LEVELS.indexOf(status.level)
  return clusters
    .map(cluster => ({ cluster, name: nameOf(cluster), lastFailover: failovers.get(cluster.cluster), ...assess(cluster, problemsByCluster.get(cluster.cluster) ?? [], newest.get(cluster.cluster), assessmentOf.get(cluster.cluster)) }))
    .map(status => ({ status, rank: rank(status), sortKey: sortKey(status.name) }))
    .sort((a, b) => a.rank - b.rank || (a.sortKey < b.sortKey ? -1 : 1))
    .map(({ status }) => status)
}

/**
 * Returns the headline of the overview.
 * @param {ClusterStatus[]} clusterStatuses @returns {{ level: Level, title: string, text: string }}
 */
export function headline(clusterStatuses) {
  const withLevel = (/** @type {Level} */ level) => clusterStatuses.filter(status => status.level === level)
  const names = (/** @type {ClusterStatus[]} */ some) => listed(some.map(status => status.name))
  const [bad, busy, warn] = [withLevel('bad'), withLevel('busy'), withLevel('warn')]
  const verb = (/** @type {ClusterStatus[]} */ some, /** @type {string} */ one, /** @type {string} */ many) => some.length === 1 ? one : many
  if (bad.length) return { level: 'bad', title: `${names(bad)} ${verb(bad, 'needs', 'need')} attention`, text: bad.length === 1 ? bad[0].text : '' }
  if (busy.length) return { level: 'busy', title: `${names(busy)} ${verb(busy, 'is', 'are')} recovering`, text: 'A failover or switchover is in progress.' }
  const broken = warn.filter(status => hasFault(status.cluster.readiness))
  if (broken.length) return { level: 'warn', title: `${names(broken)} cannot fail over`, text: broken.length === 1 ? broken[0].text : 'Their primaries would not be replaced if they failed now.' }
  const waiting = warn.filter(status => status.cluster.blocked)
  if (waiting.length) {
    return {
      level: 'warn',
      title: 'All clusters are available',
      text: `${names(waiting)} ${verb(waiting, 'was', 'were')} recovered. Automatic failover is blocked there until you acknowledge the recovery or its cooldown expires.`,
    }
  }
  const unready = clusterStatuses.filter(({ cluster }) => isUnready(cluster.readiness) || !cluster.recoveries_enabled)
  if (unready.length) {
    const warnings = warn.length ? ` ${names(warn)} ${verb(warn, 'has', 'have')} warnings.` : ''
    return { level: warn.length ? 'warn' : 'note', title: 'No critical problems', text: `${names(unready)} would not fail over automatically now.${warnings}` }
  }
  if (warn.length) return { level: 'warn', title: 'No critical problems', text: `${names(warn)} ${verb(warn, 'has', 'have')} warnings.` }
  if (!clusterStatuses.length) return { level: 'note', title: 'No clusters yet', text: 'Give Quorate the address of any one server, and it discovers the rest of the cluster.' }
  const exposed = clusterStatuses.filter(({ cluster }) => isUnready(cluster.datacenter_readiness))
  if (exposed.length) return { level: 'note', title: 'No critical problems', text: `${names(exposed)} would not fail over if the primary's whole datacenter were lost.` }
  return { level: 'good', title: 'All clusters are healthy', text: `${pluralize(clusterStatuses.length, 'cluster')} monitored. No action is needed.` }
}

/** Returns the headline about the group's quorum. @param {GroupStatus} status @returns {{ level: string, title: string, text: string }} */
export function quorumStatus(status) {
  if (status.wiped) return { level: 'bad', title: 'This node lost its data', text: status.wiped }
  if (!status.initialised) return { level: 'note', title: 'This node is not in a group yet', text: 'If it has `peers`, its log says what it is waiting for. Otherwise run `quorate nodes init`.' }
  const voters = status.nodes.filter(node => node.voter)
  const quorum = Math.floor(voters.length / 2) + 1
  const unreachable = voters.filter(node => node.role === 'NODE_ROLE_UNREACHABLE')
  if (!status.leader) return { level: 'bad', title: 'This node sees no leader', text: `It may be cut off or removed, so ask another node. Automatic recovery needs ${quorum} of ${voters.length} nodes that reach each other.` }
  const spare = voters.length - unreachable.length - quorum
  if (!unreachable.length) return { level: 'good', title: voters.length === 1 ? 'The only node is reachable' : `All ${voters.length} nodes are reachable`, text: spare ? `The group keeps its quorum if ${spare} of them fail${spare === 1 ? 's' : ''}.` : 'The group loses its quorum if any node fails.' }
  return { level: spare > 0 ? 'warn' : 'bad', title: `${listed(unreachable.map(node => `Node ${node.id}`))} ${unreachable.length === 1 ? 'is' : 'are'} unreachable`, text: spare > 0 ? `Failover still works. The group can lose ${spare} more and keep its quorum.` : 'Failover still works, but the group loses its quorum if one more node fails.' }
}

/** Adds a problem of the group itself to the headline of the overview. @param {ReturnType<typeof headline>} summary @param {GroupStatus} [group] */
export function withNodes(summary, group) {
  const quorum = group && quorumStatus(group)
  if (!quorum || quorum.level === 'good') return summary
  if (!group.leader) return quorum
  if (summary.level === 'note') return { ...summary, level: 'warn', text: `${summary.text} ${quorum.title}.` }
  return summary.level === 'good' ? { ...summary, level: 'warn', text: `${quorum.title}. ${quorum.text}` } : summary
}

/** Returns the level of one node. @param {GroupStatus['nodes'][number]} node @returns {Level} */
export const nodeLevel = node => node.role === 'NODE_ROLE_UNREACHABLE' ? 'bad' : node.role === 'NODE_ROLE_UNKNOWN' ? 'note' : 'good'

/** Returns whether a recovery is known to have lost writes that clients may have seen commit. @param {RecoveryRecord} record */
export const lostData = record => record.data_loss?.verdict === 'lost'

/** Returns the step that has compared the old primary with the new one, or that is awaited. @param {RecoveryRecord} record */
export const comparisonOf = record => record.steps.findLast(step => step.step === 'compare')
