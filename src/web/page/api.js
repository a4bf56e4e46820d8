// Client for the JSON API of the node that served the web UI. Reads use GET and changes use POST. The
// messages are defined in proto/quorate/v1. Also tracks which calls the node allows this browser to make.

import { store } from './store.js'

/** @import { Services } from 'api' */
/** @typedef {keyof Services} Service */

/** Request timeout. It must exceed the two seconds that a node waits for a leader before it reports that there is none. */
const TIMEOUT_MS = 8000
/** A change may read the servers several times. */
const CHANGE_TIMEOUT_MS = 30000
const PLAN_HEADER = 'quorate-plan'
const JSON_BODY = { 'content-type': 'application/json' }

/** An error response from the node. */
export class Refused extends Error {
  /** @param {{ reason?: string, text?: string, metadata?: Record<string, string> }} body @param {number} status */
  constructor(body, status) {
    super(body.text || `the node returned HTTP status ${status}`)
    this.status = status
    this.reason = body.reason ?? `HTTP_${status}`
    this.metadata = body.metadata ?? {}
  }
}

/** No response arrived: the node or the network is down. */
export class Unreachable extends Error {}

/** The node's reason for showing nothing to this browser until it has authenticated. */
export const lockedOut = store(/** @type {Refused | undefined} */ (undefined))

/** @param {string} path @param {RequestInit} [options] */
const request = async (path, options) => (await exchange(path, options)).answer

/** @param {string} path @param {RequestInit} [options] @returns {Promise<{ answer: any, plan: string }>} */
async function exchange(path, options = {}) {
  let response, text
  try {
    response = await fetch(path, { ...options, signal: AbortSignal.timeout(options.method ? CHANGE_TIMEOUT_MS : TIMEOUT_MS), credentials: 'same-origin' })
    text = await response.text()
  } catch {
    throw new Unreachable('This node is not responding.')
  }
  let body
  try {
    body = JSON.parse(text)
  } catch {
    throw new Refused({ text: text.slice(0, 300) }, response.status)
  }
  if (response.ok) return { answer: body, plan: response.headers.get(PLAN_HEADER) ?? '' }
  const refusal = new Refused(body, response.status)
  if (response.status === 401 && !options.method && !lockedOut.get()) lockedOut.set(refusal)
  throw refusal
}

/**
 * Calls a read-only method. If the group has no leader, returns this node's local state and sets `stale`.
 * @template {Service} S
 * @template {keyof Services[S] & string} M
 * @param {S} service @param {M} method @param {Record<string, string | number | boolean>} [fields]
 * @returns {Promise<{ value: Services[S][M] extends [any, infer Answer] ? Answer : never, stale: boolean }>}
 */
export async function read(service, method, fields = {}) {
  const path = (/** @type {object} */ extra) => {
    const query = new URLSearchParams(Object.entries({ ...fields, ...extra }).map(([key, value]) => [key, String(value)]))
    return `api/v1/${service}/${method}${query.size ? `?${query}` : ''}`
  }
  try {
    return { value: await request(path({})), stale: false }
  } catch (error) {
    const leaderless = error instanceof Refused && ['NO_LEADER', 'NOT_LEADER', 'NO_QUORUM', 'NO_MAJORITY'].includes(error.reason)
    if (!leaderless || 'stale' in fields) throw error
    return { value: await request(path({ stale: true })), stale: true }
  }
}

/** The name and the role that the node gives to this browser. No change is offered until they are known. */
export const caller = store(/** @type {{ name: string, role: string, operator_of: string[], can_log_in?: boolean, can_log_out?: boolean } | undefined} */ (undefined))

export const refreshCaller = () => request('api/v1/caller').then(caller.set)

/** Begins a session, which the node keeps in a cookie. @param {string} name @param {string} password */
export function signIn(name, password) {
  const authorization = `Basic ${btoa(String.fromCharCode(...new TextEncoder().encode(`${name}:${password}`)))}`
  return request('api/v1/session', { method: 'POST', headers: { ...JSON_BODY, authorization } })
}

export const signOut = () => request('api/v1/session', { method: 'DELETE', headers: JSON_BODY })

// These checks mirror `Grant` in src/authorization/lib.rs. They only decide what is offered; the node enforces the roles.

export const isAdmin = () => caller.get()?.role === 'admin'

export const mayOperateAll = () => isAdmin() || caller.get()?.role === 'operator'

export const mayOperateSome = () => mayOperateAll() || Boolean(caller.get()?.operator_of.length)

/** Returns whether the caller may change a cluster. @param {{ cluster: string, alias: string }} names */
export function mayOperate({ cluster, alias }) {
  const matches = (/** @type {string} */ pattern) => [cluster, alias].some(name => name && (pattern.endsWith('*') ? name.startsWith(pattern.slice(0, -1)) : name === pattern))
  return mayOperateAll() || Boolean(caller.get()?.operator_of.some(matches))
}

/**
 * Calls a method with POST. A dry run also returns its `plan`. With that, the node does what the dry run has shown, or nothing.
 * @param {Service} service @param {string} method @param {object} body @param {string} [plan]
 */
export const change = (service, method, body, plan) =>
  exchange(`api/v1/${service}/${method}`, { method: 'POST', headers: { ...JSON_BODY, ...plan && { [PLAN_HEADER]: plan } }, body: JSON.stringify(body) })

/** Returns an id that makes a change safe to retry. `crypto.randomUUID` is not available over plain HTTP, except on loopback. */
export function requestId() {
  return [...crypto.getRandomValues(new Uint8Array(16))].map(byte => byte.toString(16).padStart(2, '0')).join('')
}
