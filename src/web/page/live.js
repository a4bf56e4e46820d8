// The event stream, and the state of the connection to the node.

import { read } from './api.js'
import { useLayoutEffect, useState } from './preact.js'

/** @import { Event as AuditEvent } from 'api' */

/** Number of recent events kept in memory for the event lists. */
const MAX_EVENTS = 300
const RETRY_MS = [200, 500, 1000, 2000]

export const live = {
  /** @type {'connecting' | 'live' | 'lost'} */
  state: 'connecting',
  /** When `state` last changed. */
  since: Date.now(),
  /** Whether the latest responses came from a node that knows no leader. */
  stale: false,
  /** Whether some data on the screen is waiting for an overdue refresh. */
  behind: false,
  /** @type {Error | undefined} The reason why some data on the screen could not be refreshed. */
  failure: undefined,
  /** @type {AuditEvent[]} Oldest first. */
  events: [],
}

/** @type {Set<(event: AuditEvent | undefined) => void>} */
const listeners = new Set()
/** @type {EventSource | undefined} */
let source
/** @type {number | undefined} */
let retry
let failures = 0

/** Calls `listener` with each event, and with `undefined` when the connection state changes. @param {(event: AuditEvent | undefined) => void} listener */
export function listen(listener) {
  listeners.add(listener)
  return () => void listeners.delete(listener)
}

/** @param {AuditEvent} [event] */
const notify = event => listeners.forEach(listener => listener(event))

/** @param {typeof live.state} state */
function setState(state) {
  if (live.state === state) return
  Object.assign(live, { state, since: Date.now() })
  notify()
}

/** @typedef {'current' | 'behind' | 'leaderless' | Error} Freshness */

/** The reads whose data is not current. @type {Map<object, Freshness>} */
const outdated = new Map()

/** Records how fresh the data of one read is. The web UI is live only while every read is current. @param {object} reader @param {Freshness} freshness */
export function setFreshness(reader, freshness) {
  if (freshness === 'current') outdated.delete(reader)
  else outdated.set(reader, freshness)
  const all = [...outdated.values()]
  const next = { stale: all.includes('leaderless'), behind: all.includes('behind'), failure: all.find(one => one instanceof Error) }
  if (next.stale === live.stale && next.behind === live.behind && next.failure === live.failure) return
  Object.assign(live, next)
  notify()
}

/** Marks the connection as lost and schedules a reconnect. Called when a request gets no response or the stream breaks. */
export function connectionLost() {
  setState('lost')
  source?.close()
  source = undefined
  clearTimeout(retry)
  retry = setTimeout(connect, RETRY_MS[Math.min(failures++, RETRY_MS.length - 1)])
}

/** @param {AuditEvent} event */
function addEvent(event) {
  const last = live.events.at(-1)
  // A new stream repeats all events of the last index, so skip duplicates.
  if (last && (event.index < last.index || (event.index === last.index && event.part <= last.part))) return
  live.events = [...live.events.slice(1 - MAX_EVENTS), event]
  notify(event)
}

async function connect() {
  clearTimeout(retry)
  if (source || document.hidden) return
  const lastIndex = live.events.at(-1)?.index
  try {
    // After a long disconnection the last index may no longer be retained. The stream would fail then, but
    // `ListEvents` does not.
    const { value } = await read('Events', 'ListEvents', { newest: true, limit: MAX_EVENTS, from_index: lastIndex ?? 0, stale: true })
    if (source || document.hidden) return
    value.events.forEach(addEvent)
    source = new EventSource(`api/v1/events?from=${Math.max(value.next_index, 1)}`)
  } catch {
    return connectionLost()
  }
  source.onopen = () => {
    failures = 0
    setState('live')
  }
  source.onmessage = message => addEvent(JSON.parse(message.data))
  source.onerror = connectionLost
}

/** Starts the event stream. Hidden tabs close theirs, because a browser allows only six connections per host across all tabs. */
export function startLive() {
  document.addEventListener('visibilitychange', () => {
    if (!document.hidden) return void connect()
    source?.close()
    source = undefined
    if (live.state === 'live') setState('connecting')
  })
  addEventListener('online', () => live.state === 'lost' && connect())
  connect()
}

/** Returns the connection state and recent events, and re-renders the component when they change. */
export function useLive() {
  const [, rerender] = useState(0)
  useLayoutEffect(() => listen(() => rerender(count => count + 1)), [])
  return live
}
