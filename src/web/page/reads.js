// Keeps the data of a view current, by fetching it periodically and whenever an event may have changed it.
// Nothing is cached between views, and data that could not be refreshed is reported to live.js.

import { read, Refused, Unreachable } from './api.js'
import { connectionLost, listen, live, setFreshness } from './live.js'
import { html, useLayoutEffect, useRef, useState } from './preact.js'
import { capitalize, withCode } from './words.js'

/** @import { Services, Event as AuditEvent } from 'api' */
/** @import { Freshness } from './live.js' */

/** Events within this interval trigger a single fetch. */
const DEBOUNCE_MS = 15
/** After a fetch, events trigger the next one no sooner than this many times its duration. */
const REST_FACTOR = 3
/** The longest that an event waits for that reason. */
const REST_MAX_MS = 1000
/** The polling interval of a read that sets none, and the longest to which slow responses stretch a shorter one. */
const SLOW_POLL_MS = 10000
/** The interval between attempts after an error. */
const RETRY_MS = 2000
/** Data no longer counts as live once its refresh has taken this long. */
const OVERDUE_MS = 3000

/**
 * @template {keyof Services} S
 * @template {keyof Services[S] & string} M
 * @param {S} service @param {M} method @param {Record<string, string | number | boolean>} fields
 * @param {{ every?: number, on?: (event: AuditEvent) => boolean }} [when] `every` is the polling interval in milliseconds; `on` selects the events that trigger a fetch.
 * @returns {{ value?: Services[S][M] extends [any, infer Answer] ? Answer : never, error?: Error }}
 */
export function useRead(service, method, fields, when = {}) {
  const key = `${service}/${method}?${JSON.stringify(fields)}`
  const [result, setResult] = useState(/** @type {{ key: string, value?: any, error?: Error }} */ ({ key }))
  const options = useRef(when)
  options.current = when

  // A layout effect starts the request before the browser paints the loading message.
  useLayoutEffect(() => {
    let cancelled = false, running = false, rerun = false
    /** @type {unknown} */
    let shown
    /** @type {Freshness} */
    let freshness = 'current'
    /** @type {number | undefined} */
    let timer
    let dueAt = Infinity, restUntil = 0
    const schedule = (/** @type {number} */ ms) => {
      clearTimeout(timer)
      dueAt = performance.now() + ms
      timer = setTimeout(() => { dueAt = Infinity; run() }, ms)
    }
    /** Schedules a fetch for an event. A flood of events neither postpones the fetch nor keeps the node busy. */
    const scheduleSoon = () => {
      const now = performance.now(), ms = Math.max(DEBOUNCE_MS, restUntil - now)
      if (now + ms < dueAt) schedule(ms)
    }
    const report = (/** @type {Freshness} */ next) => setFreshness(options, freshness = next)
    const fallBehind = () => !cancelled && freshness === 'current' && report('behind')

    async function run() {
      if (cancelled || document.hidden) return
      if (running) return void (rerun = true)
      const startedAt = performance.now(), overdue = setTimeout(fallBehind, OVERDUE_MS)
      running = true
      rerun = false
      const response = await read(service, method, fields).catch((/** @type {Error} */ error) => error)
      running = false
      clearTimeout(overdue)
      if (cancelled) return
      const tookMs = performance.now() - startedAt, restMs = Math.max(DEBOUNCE_MS, Math.min(REST_MAX_MS, REST_FACTOR * tookMs))
      restUntil = performance.now() + restMs
      if (response instanceof Error) {
        if (response instanceof Unreachable) connectionLost()
        if (response instanceof Refused && response.reason === 'NOT_FOUND') shown = undefined
        setResult({ key, value: shown, error: response })
        // A view without data shows the error itself.
        report(shown ? response : 'current')
        return schedule(rerun ? restMs : RETRY_MS)
      }
      shown = response.value
      setResult({ key, value: shown })
      report(response.stale ? 'leaderless' : 'current')
      // Slow requests are polled less often.
      const stretched = Math.min(SLOW_POLL_MS, 10 * tookMs)
      schedule(rerun ? restMs : Math.max(options.current.every ?? SLOW_POLL_MS, stretched))
    }

    const onVisibilityChange = () => document.hidden ? fallBehind() : run()
    document.addEventListener('visibilitychange', onVisibilityChange)
    let { state, stale } = live
    const stop = listen(event => {
      if (event) return void (options.current.on?.(event) && scheduleSoon())
      if (state === live.state && stale === live.stale) return
      ({ state, stale } = live)
      // Events may have been missed while the stream was closed or the group had no leader.
      if (state === 'live') schedule(DEBOUNCE_MS)
      else fallBehind()
    })
    run()
    return () => {
      cancelled = true
      clearTimeout(timer)
      document.removeEventListener('visibilitychange', onVisibilityChange)
      stop()
      report('current')
    }
  }, [key])

  return result.key === key ? result : {}
}

/** Stands in for a view whose data has not arrived. @param {{ error?: Error }} props */
export const Pending = ({ error }) => error
  ? html`<section class="verdict bad"><h1>This view could not be loaded</h1><p>${withCode(capitalize(error.message))}</p></section>`
  : html`<p class="quiet loading">Loading …</p>`
