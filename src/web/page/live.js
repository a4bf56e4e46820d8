// The event stream, and the state of the connection to the node.

import { read } from './api.js'
import { useEffect, useState } from './preact.js'

/** @import { Event as Happened } from 'api' */

/** Number of recent events kept in memory for the event lists. */
const KEPT = 300
const RETRY_MS = [200, 500, 1000, 2000]

export const live = {
  /** @type {'connecting' | 'live' | 'lost'} */
  state: 'connecting',
  /** When `state` last changed. */
  since: Date.now(),
  /** Whether the latest responses came from a node that knows no leader. */
  stale: false,
  /** @type {Happened[]} Oldest first. */
  events: [],
}

/** @type {Set<(event: Happened | undefined) => void>} */
const listeners = new Set()
/** @type {EventSource | undefined} */
let source
/** @type {number | undefined} */
let retry
let failures = 0

/** Calls `listener` with each event, and with `undefined` when the connection state changes. @param {(event: Happened | undefined) => void} listener */
export function listen(listener) {
  listeners.add(listener)
  return () => void listeners.delete(listener)
}

/** @param {Happened} [event] */
const tell = event => listeners.forEach(listener => listener(event))

/** @param {typeof live.state} state */
function become(state) {
  if (live.state === state) return
  Object.assign(live, { state, since: Date.now() })
  tell()
}

/** @param {boolean} stale */
export function answeredStale(stale) {
  if (live.stale === stale) return
  live.stale = stale
  tell()
}

/** Marks the connection as lost and schedules a reconnect. Called when a request gets no response or the stream breaks. */
export function lost() {
  become('lost')
  source?.close()
  source = undefined
  clearTimeout(retry)
  retry = setTimeout(connect, RETRY_MS[Math.min(failures++, RETRY_MS.length - 1)])
}

/** @param {Happened} event */
function take(event) {
  const last = live.events.at(-1)
  // A new stream repeats all events of the last index, so skip duplicates.
  if (last && (event.index < last.index || (event.index === last.index && event.part <= last.part))) return
  live.events = [...live.events.slice(1 - KEPT), event]
  tell(event)
}

async function connect() {
  clearTimeout(retry)
  if (source || document.hidden) return
  const opened = live.events.at(-1)?.index
  try {
    // After a long disconnection the last index may no longer be retained. The stream would fail then, but
    // `ListEvents` does not.
    const { value } = await read('Events', 'ListEvents', { newest: true, limit: KEPT, from_index: opened ?? 0, stale: true })
    if (source || document.hidden) return
    value.events.forEach(take)
    source = new EventSource(`api/v1/events?from=${Math.max(value.next_index, 1)}`)
  } catch {
    return lost()
  }
  source.onopen = () => {
    failures = 0
    become('live')
  }
  source.onmessage = message => take(JSON.parse(message.data))
  source.onerror = lost
}

/** Starts the event stream. Hidden tabs close theirs, because a browser allows only six connections per host across all tabs. */
export function startLive() {
  document.addEventListener('visibilitychange', () => {
    if (!document.hidden) return void connect()
    source?.close()
    source = undefined
  })
  addEventListener('online', () => live.state === 'lost' && connect())
  connect()
}

/** Returns the connection state and recent events, and re-renders the component when they change. */
export function useLive() {
  const [, again] = useState(0)
  useEffect(() => listen(() => again(count => count + 1)), [])
  return live
}
