// Keeps the data of a view current, by fetching it periodically and whenever an event may have changed it.

import { read, Unreachable } from './api.js'
import { answeredStale, listen, live, lost } from './live.js'
import { useLayoutEffect, useRef, useState } from './preact.js'

/** @import { Services, Event as Happened } from 'api' */

/** Events within this interval trigger a single fetch. */
const GATHER_MS = 15

/** @typedef {Record<string, string | number | boolean>} Fields */
/** @param {string} service @param {string} method @param {Fields} fields */
const name = (service, method, fields) => `${service}/${method}?${JSON.stringify(fields)}`

/** Responses fetched before the first render. Each is used once. @type {Map<string, any>} */
const early = new Map()

/**
 * Fetches data that a view will need, so that its first render is complete. Errors are ignored here: the view fetches again and shows them.
 * @template {keyof Services} S
 * @param {S} service @param {keyof Services[S] & string} method @param {Fields} [fields]
 */
export const readAhead = (service, method, fields = {}) =>
  read(service, method, fields).then(({ value }) => void early.set(name(service, method, fields), value), () => {})

/**
 * @template {keyof Services} S
 * @template {keyof Services[S] & string} M
 * @param {S} service @param {M} method @param {Fields} fields
 * @param {{ every?: number, on?: (event: Happened) => boolean }} [when] `every` is the polling interval in milliseconds; `on` selects the events that trigger a fetch.
 * @returns {{ value?: Services[S][M] extends [any, infer Answer] ? Answer : never, error?: Error }}
 */
export function useRead(service, method, fields, when = {}) {
  const asked = name(service, method, fields)
  const [said, say] = useState(() => /** @type {{ asked: string, value?: any, error?: Error }} */ ({ asked, value: early.get(asked) }))
  const wish = useRef(when)
  wish.current = when

  // A layout effect starts the request before the browser paints the loading message.
  useLayoutEffect(() => {
    let over = false, running = false, wanted = false
    /** @type {number | undefined} */
    let timer
    const next = (/** @type {number} */ ms) => {
      clearTimeout(timer)
      timer = setTimeout(run, ms)
    }
    async function run() {
      if (over || document.hidden) return
      if (running) return void (wanted = true)
      const began = performance.now()
      running = true
      wanted = false
      try {
        const { value, stale } = await read(service, method, fields)
        if (over) return
        say({ asked, value })
        answeredStale(stale)
      } catch (error) {
        if (over) return
        if (error instanceof Unreachable) lost()
        say(last => ({ asked, value: last.asked === asked ? last.value : undefined, error: /** @type {Error} */ (error) }))
      } finally {
        running = false
      }
      // Slow requests are polled less often.
      const every = wish.current.every
      if (wanted) next(GATHER_MS)
      else if (every) next(Math.max(every, 10 * (performance.now() - began)))
    }
    const seen = () => !document.hidden && run()
    document.addEventListener('visibilitychange', seen)
    const stop = listen(event => {
      if (event ? wish.current.on?.(event) : live.state === 'live') next(GATHER_MS)
    })
    // Prefetched data is refreshed when the event stream connects.
    if (!early.delete(asked)) run()
    return () => {
      over = true
      clearTimeout(timer)
      document.removeEventListener('visibilitychange', seen)
      stop()
    }
  }, [asked])

  return said.asked === asked ? said : {}
}
