// Derives what the graph, the list and the server view say about a server and its replication link.

import { formatDuration } from './words.js'

/** @import { Cluster, Member } from 'api' */
/** @import { Level } from './status.js' */
/** @typedef {{ level: Level, text: string }} Health */
/** @typedef {{ state: 'ok' | 'lagging' | 'broken' | 'unknown', semiSync: boolean, text: string }} Link `text` is the lag, or the reason why there is none. */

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

/** Returns the health that the node reports for a server. @param {Member} member */
export const healthOf = member => /** @type {Health} */ (member.health)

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
  return { state: member.status === 'lag' && !(live.delay_s && ['good', 'note'].includes(healthOf(member).level)) ? 'lagging' : 'ok', semiSync, text: formatLag(live.lag_s) || 'lag unknown' }
}
