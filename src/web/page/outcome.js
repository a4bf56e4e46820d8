// The three questions about a recovery: was anything lost, how long were writes down, and what is left to do.

import { isHeldByReseed, isReseeding } from './health.js'
import { comparisonOf, leftBehindBySwitchover, lostData, needsAcknowledgement, wasProtected } from './status.js'
import { formatDuration, pluralize } from './words.js'

/** @import { Cluster, RecoveryRecord, StepRecord } from 'api' */
/** @import { Level } from './status.js' */
/** @typedef {{ level: Level, answer: string, detail: string }} Answer `detail` may contain code between backticks. */
/** @typedef {{ level: Level, text: string, server?: string }} Task `server` is the address of the server that the task is about. */

/** Describes the size of a GTID set. A MariaDB position does not say how many transactions it stands for. @param {string} gtids */
function countTransactions(gtids) {
  const ranges = [...gtids.matchAll(/:(\d+)(?:-(\d+))?(?=[:,\s]|$)/g)]
  return ranges.length ? 'at least ' + pluralize(ranges.reduce((sum, [, first, last = first]) => sum + Number(last) - Number(first) + 1, 0), 'transaction') : 'some transactions'
}

/** @param {RecoveryRecord} record @returns {Answer} */
const protectedAnswer = record => ({ level: 'good', answer: 'No acknowledged write was lost', detail: `With semi-sync, each commit had reached at least ${pluralize(record.semi_sync_acks, 'replica')} before the client saw it succeed, unless ${record.old_primary} was shut down while commits waited.` })

/**
 * Says whether writes were lost, by the same rules as `quorate recovery`.
 * @param {RecoveryRecord} record @param {Cluster} [cluster] The cluster as it is now. @returns {Answer}
 */
export function dataLoss(record, cluster) {
  const { state, lost, old_primary: old } = record
  if (state === 'RECOVERY_STATE_RUNNING') return { level: 'busy', answer: 'Not known yet', detail: lost ? `At risk: \`${lost}\`` : 'The recovery is still running.' }
  if (state === 'RECOVERY_STATE_CANCELLED') return { level: 'good', answer: 'No', detail: 'No server was promoted.' }
  if (state !== 'RECOVERY_STATE_SUCCEEDED') return { level: 'warn', answer: 'Unknown', detail: `The recovery did not complete.${lost && ` At risk: \`${lost}\``}` }
  if (lostData(record)) return { level: 'bad', answer: `Yes, ${countTransactions(lost)}`, detail: `Clients may have seen commits that the new primary lacks: \`${lost}\`` }
  if (comparisonOf(record)?.result === 'done') {
    return { level: 'good', answer: 'No acknowledged write was lost', detail: `${old} was compared with the new primary, and has ${lost ? 'only transactions that no client saw commit' : 'nothing more'}.` }
  }
  if (lost) return wasProtected(record) && !record.unread_retired.length ? protectedAnswer(record) : { level: 'warn', answer: 'Unknown', detail: `Clients may have seen commits that the new primary lacks: \`${lost}\`` }
  if (record.loss_doubt) return { level: 'warn', answer: 'Unknown', detail: `No loss was seen, but ${record.loss_doubt}.` }
  if (record.kind === 'KIND_SWITCHOVER') return { level: 'good', answer: 'No', detail: 'The new primary applied every transaction before it accepted writes.' }
  if (wasProtected(record) && record.unread_retired.length) {
    return { level: 'warn', answer: 'Unknown', detail: `No loss was seen, but the retired replica ${record.unread_retired.join(', ')} could not be read. It may have acknowledged writes that the new primary lacks.` }
  }
  if (wasProtected(record)) return protectedAnswer(record)
  // After a later change of the primary, a quarantine may have another cause.
  const returned = cluster?.primary_epoch === record.epoch + 1 ? cluster.members.find(member => member.address === old) : undefined
  if (returned?.state === 'MEMBER_STATE_QUARANTINED' && !isHeldByReseed(returned)) return { level: 'bad', answer: 'Probably', detail: `${old} came back with transactions that the new primary lacks.` }
  const cause = record.semi_sync_acks > 0 ? 'The check for data loss was waived' : 'Replication was asynchronous'
  return { level: 'warn', answer: 'Unknown', detail: `No loss was seen. ${cause}, so ${old} may have committed transactions that no replica received.` }
}

/** Says for how long the cluster accepted no writes. @param {RecoveryRecord} record @param {number} [outageMs] When the outage began. @returns {Answer} */
export function writeDowntime(record, outageMs) {
  const { state, old_primary: old, new_primary: promoted } = record
  const steps = record.steps.filter(step => step.step !== 'compare')
  const isSwitchover = record.kind === 'KIND_SWITCHOVER'
  if (record.fence_unknown) return { level: 'bad', answer: 'Possibly still down', detail: `${old} may be read-only, or may become so when it responds again.` }
  if (state === 'RECOVERY_STATE_RUNNING' && record.phase !== 'PHASE_PUBLISHED') return { level: 'busy', answer: 'Not known yet', detail: `The recovery has been running for ${formatDuration(record.took_ms)}.` }
  if (state === 'RECOVERY_STATE_FAILED') return { level: 'bad', answer: 'Unknown', detail: 'The recovery ended without confirming a writable primary.' }
  const fence = steps.find(step => ['fence', 'make_read_only'].includes(step.step) && step.server === old)
  if (state === 'RECOVERY_STATE_CANCELLED') {
    if (!isSwitchover) return { level: 'warn', answer: 'Unknown', detail: `No server was promoted, so writes depended on ${old}.` }
    return fence ? { level: 'warn', answer: `At most ${formatDuration(record.took_ms)}`, detail: `Writes were paused on ${old} until the switchover was rolled back.` }
      : { level: 'good', answer: 'Not at all', detail: 'The switchover was cancelled before it paused writes.' }
  }
  // Each node times its steps with its own clock, so only the total is comparable after a change of leader.
  const isTimed = (/** @type {StepRecord} */ step) => ['make_writable', 'promote'].includes(step.step) && step.server === promoted && step.result === 'done'
  const writable = steps.every(step => step.node === steps[0].node) ? steps.findLast(isTimed) : undefined
  const until = writable ? writable.at_ms + writable.took_ms : record.took_ms
  if (isSwitchover) {
    const answer = writable && fence ? formatDuration(until - fence.at_ms) : `At most ${formatDuration(record.took_ms)}`
    return { level: 'good', answer, detail: `From making ${old} read-only until ${promoted} accepted writes.` }
  }
  const time = formatDuration(until)
  if (outageMs) {
    const before = Math.max(0, record.started_unix_ms - outageMs)
    return { level: 'note', answer: `About ${formatDuration(before + until)}`, detail: `The nodes first missed ${old} ${formatDuration(before)} before this recovery started, and ${promoted} accepted writes ${time} after that.` }
  }
  if (record.kind === 'KIND_FORCED') return { level: 'note', answer: `${time} plus the earlier outage`, detail: `${promoted} accepted writes ${time} after the failover was forced.` }
  return { level: 'note', answer: `${time} plus detection`, detail: `${promoted} accepted writes ${time} after the nodes had confirmed the failure. The time until then is not recorded.` }
}

/**
 * Lists what an operator still has to do. A task disappears once the cluster shows that it is done.
 * @param {RecoveryRecord} record @param {Cluster} [cluster] The cluster as it is now, unless it has been forgotten. @returns {Task[]}
 */
export function remainingTasks(record, cluster) {
  /** @type {Task[]} */
  const tasks = []
  const old = record.old_primary
  const memberAt = (/** @type {string} */ address) => cluster?.members.find(member => member.address === address)
  if (record.fence_unknown) tasks.push({ level: 'bad', server: old, text: `Check whether ${old} accepts writes.` })
  if (record.state === 'RECOVERY_STATE_RUNNING') return tasks

  const primary = cluster && memberAt(cluster.primary)
  if (record.state !== 'RECOVERY_STATE_SUCCEEDED' && cluster && !(primary?.live?.fresh && primary.live.writable)) {
    tasks.push({ level: 'bad', text: 'The cluster has no writable primary. Repair the primary, or force a failover.' })
  }
  const former = record.state === 'RECOVERY_STATE_SUCCEEDED' ? memberAt(old) : undefined
  // An old primary that a switchover left behind is usually running, and the record says why it does not replicate.
  const isAway = former?.state === 'MEMBER_STATE_REPLACED' && !leftBehindBySwitchover(record).includes(old)
  const isReported = former?.state === 'MEMBER_STATE_QUARANTINED' || isAway
  if (former && isHeldByReseed(former)) tasks.push({ level: isReseeding(former) ? 'busy' : 'bad', server: old, text: isReseeding(former) ? `Wait for the reseed of ${old}.` : `${old} is half-copied. Reseed it again.` })
  else if (former?.state === 'MEMBER_STATE_QUARANTINED') tasks.push({ level: 'bad', server: old, text: `${old} is quarantined. Save its extra transactions with \`quorate errant ${old} --export FILE\`, then reseed it.` })
  if (isAway) tasks.push({ level: 'warn', server: old, text: `Bring ${old} back, or forget it. It is fenced as soon as it responds.` })
  for (const { address, why } of record.left_behind) {
    const member = memberAt(address)
    const isReplicating = member && ['ok', 'lag'].includes(member.status) && member.role !== 'ROLE_DETACHED' && member.state !== 'MEMBER_STATE_REPLACED'
    if (member && !isReplicating && !(address === old && isReported)) tasks.push({ level: 'warn', server: address, text: `Repair ${address}, which was not moved to the new primary: ${why}` })
  }
  if (record.unprotected && cluster && cluster.durability?.mode !== 'semi_sync') tasks.push({ level: 'bad', text: `Restore semi-sync: ${record.unprotected}` })
  if (needsAcknowledgement(record)) {
    const cooldown = cluster?.blocks.find(block => block.recovery === record.id)
    tasks.push({ level: 'warn', text: `Acknowledge this recovery.${cooldown ? ` Otherwise automatic failover stays blocked for another ${formatDuration(cooldown.left_ms)}.` : ''}` })
  }
  return tasks
}
