// Derives what the graph, the list and the server view say about a server and its replication link.

import { formatDuration } from './words.js'

/** @import { Cluster, Member, RecoveryRecord } from 'api' */
/** @import { Level } from './status.js' */
/** @typedef {{ level: Level, text: string }} Health */
/** @typedef {{ state: 'ok' | 'lagging' | 'broken' | 'unknown', semiSync: boolean, text: string }} Link `text` is the lag, or the reason why there is none. */

/** @type {Level[]} */
const WORST_FIRST = ['bad', 'busy', 'warn', 'note']

/** The stages of the task that fences a former primary and makes it a replica. @type {Record<string, [Level, string]>} */
export const FENCE_STAGES = {
  waiting: ['bad', 'fence pending'], fenced: ['warn', 'fenced'], rejoining: ['busy', 'rejoining'], quarantined: ['bad', 'quarantined'],
}

/** @param {Member} member */
export const isReseeding = member => member.standing_order === 'reseeding'

/** Returns whether a running or an unfinished reseed keeps the server out of service. @param {Member} member */
export const isHeldByReseed = member => isReseeding(member) || member.standing_order === 'half_copied'

/** Returns the last probe, unless it is too old to say anything about the current state. @param {Member} member */
const freshProbe = member => member.live?.fresh ? member.live : undefined

/** @param {Member} member */
export function roleLabel(member) {
  if (member.role === 'ROLE_PRIMARY') return 'primary'
  if (isHeldByReseed(member)) return 'out of service'
  if (member.standing_order || ['MEMBER_STATE_REPLACED', 'MEMBER_STATE_QUARANTINED'].includes(member.state)) return 'former primary'
  return { ROLE_REPLICA: 'replica', ROLE_INTERMEDIATE: 'intermediate source', ROLE_DETACHED: 'detached', ROLE_UNSPECIFIED: '' }[member.role]
}

/**
 * Returns the health of a server. The text names each condition once, the most severe first.
 * @param {Member} member @param {RecoveryRecord} [recovery] The cluster's running recovery. @returns {Health}
 */
export function healthOf(member, recovery) {
  const live = freshProbe(member), isPrimary = member.role === 'ROLE_PRIMARY'
  const quarantined = member.state === 'MEMBER_STATE_QUARANTINED' || member.standing_order === 'quarantined'
  const replacing = recovery && !recovery.given_up
  const promoting = replacing && recovery.new_primary === member.address
  /** @type {[Level, string][]} */
  const notes = []
  if (member.state === 'MEMBER_STATE_REWINDING') return { level: 'busy', text: 'rewinding' }
  // A server restarts while it is reseeded.
  if (isReseeding(member)) return { level: 'busy', text: 'reseeding' }
  if (member.status === 'invalid') notes.push(['bad', 'unreachable'])
  if (member.status === 'unchecked') notes.push(['bad', 'never reached'])
  if (isHeldByReseed(member)) notes.push(['bad', 'half-copied'])
  else if (quarantined) notes.push(FENCE_STAGES.quarantined)
  else if (member.fence_unknown) notes.push(['bad', 'fence unconfirmed'])
  else if (member.standing_order) notes.push(FENCE_STAGES[member.standing_order] ?? ['warn', member.standing_order])
  else if (member.state === 'MEMBER_STATE_REPLACED') notes.push(['warn', 'replaced'])
  else if (replacing && recovery.old_primary === member.address) notes.push(['busy', 'being replaced'])
  else if (promoting) notes.push(['busy', 'being promoted'])
  else if (member.status === 'nonreplicating') notes.push([live?.applier_error ? 'bad' : 'warn', 'not replicating'])
  else if (member.role === 'ROLE_DETACHED') notes.push(['warn', 'no source'])
  else if (isPrimary && live && !live.writable) notes.push(['bad', 'read-only'])
  if (member.state === 'MEMBER_STATE_CHANGED') notes.push(['warn', 'identity changed'])
  if (member.status === 'lag') notes.push(['warn', 'lagging'])
  if (live?.gtid_ahead && !quarantined) notes.push(['warn', 'errant transactions'])
  if (!isPrimary && !promoting && live?.writable) notes.push(['warn', 'writable'])
  if (member.downtime) notes.push(['note', 'in downtime'])
  notes.sort(([a], [b]) => WORST_FIRST.indexOf(a) - WORST_FIRST.indexOf(b))
  return notes.length ? { level: notes[0][0], text: notes.map(([, text]) => text).join(', ') } : { level: 'good', text: 'healthy' }
}

/** Returns the replication lag in seconds, if it is currently known. @param {Member} member */
export const lagSeconds = member => member.role === 'ROLE_PRIMARY' || !member.source ? undefined : freshProbe(member)?.lag_s

/** @param {number | undefined} seconds */
export const formatLag = seconds => seconds === undefined ? '' : seconds ? formatDuration(seconds * 1000) : '0 s'

/**
 * Returns the state of the link from a server's source to the server.
 * @param {Member} member @param {Member | undefined} source @param {Cluster['durability']} durability @returns {Link}
 */
export function linkOf(member, source, durability) {
  const live = freshProbe(member)
  const semiSync = !!(durability?.ackers.includes(member.address) || (live?.semi_sync_replica && source?.live?.semi_sync_source))
  if (!live?.receiver) return { state: 'unknown', semiSync, text: 'unknown' }
  const broken = (/** @type {string} */ text) => /** @type {Link} */ ({ state: 'broken', semiSync, text })
  if (live.applier_error && !live.applier_running) return broken('SQL error')
  if (live.receiver === 'connecting') return broken('disconnected')
  if (live.receiver !== 'running') return broken(live.applier_running ? 'IO stopped' : 'stopped')
  if (!live.applier_running) return broken('SQL stopped')
  return { state: member.status === 'lag' ? 'lagging' : 'ok', semiSync, text: formatLag(live.lag_s) || 'lag unknown' }
}
