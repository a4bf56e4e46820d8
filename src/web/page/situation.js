// Computes the status of each cluster, and the headline that tells an on-call engineer whether action is
// needed.

import { counted, listed, nameOf, plain, span } from './words.js'

/** @import { ClusterSummary, Problem, RecoveryRecord } from 'api' */

/**
 * `bad`: needs an operator now. `busy`: a recovery is running. `warn`: available, but should be reviewed. `note`: informational,
 * or deliberately configured. `good`: healthy.
 * @typedef {'bad' | 'busy' | 'look' | 'note' | 'good'} Level
 * @typedef {{ cluster: ClusterSummary, name: string, level: Level, text: string }} Standing
 */

/** @type {Level[]} Worst first. */
export const LEVELS = ['bad', 'busy', 'look', 'note', 'good']

/** Text labels, so that the level does not depend on colour alone. @type {Record<Level, string>} */
export const LEVEL_WORDS = { bad: 'critical', busy: 'recovering', warn: 'warning', note: 'info', good: 'healthy' }

/** Describes a recovery in one sentence. @param {RecoveryRecord} r */
export function told(r) {
  const planned = r.kind === 'KIND_SWITCHOVER'
  switch (r.state) {
    case 'RECOVERY_STATE_RUNNING':
      if (r.fence_unknown) return `It is not yet known whether ${r.old_primary} is writable again: ${r.reason || r.given_up}`
      if (r.given_up) return `Rolling back: ${r.given_up}`
      return planned ? `${r.old_primary} is handing over${r.new_primary && ` to ${r.new_primary}`}` : `${r.old_primary} is being replaced${r.new_primary && ` by ${r.new_primary}`}`
    case 'RECOVERY_STATE_SUCCEEDED':
      return `${r.new_primary} ${planned ? 'took over from' : 'replaced'} ${r.old_primary} in ${span(r.took_ms)}`
    case 'RECOVERY_STATE_CANCELLED':
      return `${planned ? 'Switchover' : 'Failover'} cancelled, no server was promoted: ${r.reason}`
    default:
      return `${planned ? 'Switchover' : 'Failover'} ${plain(r.state)}: ${r.reason}`
  }
}

/** Returns whether a finished failover has not been acknowledged yet. @param {RecoveryRecord} r */
export const awaits = r => !r.acknowledged && r.state !== 'RECOVERY_STATE_RUNNING' && r.kind !== 'KIND_SWITCHOVER'

/**
 * @param {ClusterSummary} cluster @param {Problem[]} problems The cluster's problems, most severe first. @param {RecoveryRecord | undefined} last Its latest recovery.
 * @returns {{ level: Level, text: string }}
 */
export function judge(cluster, problems, last) {
  if (cluster.recovery !== undefined) {
    const text = last?.id === cluster.recovery ? told(last) : 'A recovery is running'
    return { level: last?.fence_unknown ? 'bad' : 'busy', text }
  }
  const worst = problems[0]
  if (worst?.severity === 'critical') return { level: 'bad', text: worst.text }
  if (last && awaits(last) && last.state === 'RECOVERY_STATE_FAILED') return { level: 'bad', text: told(last) }
  if (cluster.blocked) return { level: 'look', text: `${last ? `${told(last)}. ` : ''}In cooldown until acknowledged` }
  if (worst?.severity === 'warning') return { level: 'look', text: worst.text }
  if (!cluster.recoveries_enabled) return { level: 'note', text: 'Automatic recovery is disabled' }
  if (worst) return { level: 'note', text: worst.text }
  return { level: 'good', text: '' }
}

/** Returns a key for natural sort order. Creating an `Intl.Collator` would take longer than the whole sort. @param {string} name */
const place = name => name.toLowerCase().replace(/\d+/g, digits => digits.padStart(12, '0'))

/**
 * Returns the status of all clusters, most severe first.
 * @param {ClusterSummary[]} clusters @param {Problem[]} problems @param {RecoveryRecord[]} recoveries Newest first.
 * @returns {Standing[]}
 */
export function standings(clusters, problems, recoveries) {
  const own = Map.groupBy(problems, problem => problem.cluster)
  /** @type {Map<string, RecoveryRecord>} */
  const newest = new Map()
  for (const recovery of recoveries) if (!newest.has(recovery.cluster)) newest.set(recovery.cluster, recovery)
  const rank = (/** @type {Standing} */ standing) => LEVELS.indexOf(standing.level)
  return clusters
    .map(cluster => ({ cluster, name: nameOf(cluster), ...judge(cluster, own.get(cluster.cluster) ?? [], newest.get(cluster.cluster)) }))
    .map(standing => ({ standing, rank: rank(standing), place: place(standing.name) }))
    .sort((a, b) => a.rank - b.rank || (a.place < b.place ? -1 : 1))
    .map(({ standing }) => standing)
}

/**
 * Returns the headline of the overview.
 * @param {Standing[]} standings @returns {{ level: Level, title: string, text: string }}
 */
export function verdict(standings) {
  const of = (/** @type {Level} */ level) => standings.filter(standing => standing.level === level)
  const names = (/** @type {Standing[]} */ some) => listed(some.map(standing => standing.name))
  const [bad, busy, look] = [of('bad'), of('busy'), of('look')]
  const verb = (/** @type {Standing[]} */ some, /** @type {string} */ one, /** @type {string} */ many) => some.length === 1 ? one : many
  if (bad.length) return { level: 'bad', title: `${names(bad)} ${verb(bad, 'needs', 'need')} attention`, text: bad.length === 1 ? bad[0].text : '' }
  if (busy.length) return { level: 'busy', title: `${names(busy)} ${verb(busy, 'is', 'are')} recovering`, text: 'A failover or switchover is in progress.' }
  const waiting = look.filter(standing => standing.cluster.blocked)
  if (waiting.length) {
    return {
      level: 'look',
      title: 'All clusters are available',
      text: `${names(waiting)} ${verb(waiting, 'was', 'were')} recovered. Automatic failover is blocked there until you acknowledge the recovery or its cooldown expires.`,
    }
  }
  if (look.length) return { level: 'look', title: 'No critical problems', text: `${names(look)} ${verb(look, 'has', 'have')} warnings.` }
  if (!standings.length) return { level: 'note', title: 'No clusters yet', text: '' }
  return { level: 'good', title: 'All clusters are healthy', text: `${counted(standings.length, 'cluster')} monitored. No action is needed.` }
}
