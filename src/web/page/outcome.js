// Puts two answers about a recovery into words: was anything lost, and how long were writes down.

import { capitalize, formatDuration, pluralize } from './words.js'

/** @import { RecoveryContext, RecoveryRecord, StepRecord } from 'api' */
/** @import { Level } from './status.js' */
/** @typedef {{ level: Level, answer: string, detail: string }} Answer `detail` may contain code between backticks. */

/** @param {RecoveryRecord} record @returns {Answer} */
export function dataLoss({ data_loss: { verdict, text, transactions } = { verdict: '', text: 'the node does not say', transactions: 0 } }) {
  /** @type {Record<string, [Level, string]>} */
  const answers = {
    pending: ['busy', 'Not known yet'], not_promoted: ['good', 'No'], none: ['good', 'No acknowledged write was lost'], lost: ['bad', `Yes, at least ${pluralize(transactions, 'transaction')}`],
  }
  const [level, answer] = answers[verdict] ?? ['warn', 'Unknown']
  return { level, answer, detail: `${capitalize(text)}.` }
}

/** Says for how long the cluster accepted no writes. @param {RecoveryRecord} record @param {RecoveryContext} [context] @returns {Answer} */
export function writeDowntime(record, context) {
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
  if (!context?.outage_began_unix_ms) return { level: 'note', answer: `At least ${time}`, detail: `${promoted} accepted writes ${time} after this recovery started. The time before is not recorded.` }
  const before = Math.max(0, record.started_unix_ms - context.outage_began_unix_ms)
  const detail = `The nodes first missed ${old} ${formatDuration(before)} before this recovery started, and ${promoted} accepted writes ${time} after that.`
  return context.outage_start_known ? { level: 'note', answer: `About ${formatDuration(before + until)}`, detail }
    : { level: 'note', answer: `At least ${formatDuration(before + until)}`, detail: `${detail} It may have failed earlier, while the nodes were not watching.` }
}
