// An observable value that several components share.

import { useLayoutEffect, useState } from './preact.js'

/** @template T @param {T} value */
export function store(value) {
  /** @type {Set<(value: T) => void>} */
  const listeners = new Set()
  return {
    get: () => value,
    /** @param {T} next */
    set(next) {
      value = next
      listeners.forEach(listener => listener(next))
    },
    /** Returns the value, and re-renders the component when it changes. */
    use() {
      const [shown, show] = useState(value)
      useLayoutEffect(() => {
        show(() => value)
        const listener = (/** @type {T} */ next) => show(() => next)
        listeners.add(listener)
        return () => void listeners.delete(listener)
      }, [])
      return shown
    },
  }
}
