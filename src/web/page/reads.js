// Keeps the data of a view current, by fetching it periodically and whenever an event may have changed it.

import { read, Unreachable } from './api.js'
import { setStale, listen, live, connectionLost } from './live.js'
import { useLayoutEffect, useRef, useState } from './preact.js'

/** @import { Services, Event as AuditEvent } from 'api' */

/** Events within this interval trigger a single fetch. */
const DEBOUNCE_MS = 15

/** @typedef {Record<string, string | number | boolean>} Fields */
/** @param {string} service @param {string} method @param {Fields} fields */
const requestKey = (service, method, fields) => `${service}/${method}?${JSON.stringify(fields)}`

/** Responses fetched before the first render. Each is used once. @type {Map<string, any>} */
const prefetched = new Map()

/**
 * Fetches data that a view will need, so that its first render is complete. Errors are ignored here: the view fetches again and shows them.
 * @template {keyof Services} S
 * @param {S} service @param {keyof Services[S] & string} method @param {Fields} [fields]
 */
export const prefetch = (service, method, fields = {}) =>
  read(service, method, fields).then(({ value }) => void prefetched.set(requestKey(service, method, fields), value), () => {})

/**
 * @template {keyof Services} S
 * @template {keyof Services[S] & string} M
 * @param {S} service @param {M} method @param {Fields} fields
 * @param {{ every?: number, on?: (event: AuditEvent) => boolean }} [when] `every` is the polling interval in milliseconds; `on` selects the events that trigger a fetch.
 * @returns {{ value?: Services[S][M] extends [any, infer Answer] ? Answer : never, error?: Error }}
 */
export function useRead(service, method, fields, when = {}) {
  const key = requestKey(service, method, fields)
  const [result, setResult] = useState(() => /** @type {{ key: string, value?: any, error?: Error }} */ ({ key, value: prefetched.get(key) }))
  const options = useRef(when)
  options.current = when

  // A layout effect starts the request before the browser paints the loading message.
  useLayoutEffect(() => {
    let cancelled = false, running = false, rerun = false
    /** @type {number | undefined} */
    let timer
    const schedule = (/** @type {number} */ ms) => {
      clearTimeout(timer)
      timer = setTimeout(run, ms)
    }
    async function run() {
      if (cancelled || document.hidden) return
      if (running) return void (rerun = true)
      const startedAt = performance.now()
      running = true
      rerun = false
      try {
        const { value, stale } = await read(service, method, fields)
        if (cancelled) return
        setResult({ key, value })
        setStale(stale)
      } catch (error) {
        if (cancelled) return
        if (error instanceof Unreachable) connectionLost()
        setResult(last => ({ key, value: last.key === key ? last.value : undefined, error: /** @type {Error} */ (error) }))
      } finally {
        running = false
      }
      // Slow requests are polled less often.
      const every = options.current.every
      if (rerun) schedule(DEBOUNCE_MS)
      else if (every) schedule(Math.max(every, 10 * (performance.now() - startedAt)))
    }
    const onVisibilityChange = () => !document.hidden && run()
    document.addEventListener('visibilitychange', onVisibilityChange)
    const stop = listen(event => {
      if (event ? options.current.on?.(event) : live.state === 'live') schedule(DEBOUNCE_MS)
    })
    // Prefetched data is refreshed when the event stream connects.
    if (!prefetched.delete(key)) run()
    return () => {
      cancelled = true
      clearTimeout(timer)
      document.removeEventListener('visibilitychange', onVisibilityChange)
      stop()
    }
  }, [key])

  return result.key === key ? result : {}
}
