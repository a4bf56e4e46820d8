// Routes of the views. They are in the URL fragment, so the web UI works under any path prefix of a reverse
// proxy.

import { useEffect, useState } from './preact.js'

/** @param {...(string | number)} parts */
export const to = (...parts) => `#/${parts.map(part => encodeURIComponent(part)).join('/')}`

/** @param {string} href */
export const go = href => void (location.hash = href)

const here = () => location.hash.replace(/^#\/?/, '').split('/').map(part => {
  try {
    return decodeURIComponent(part)
  } catch {
    return part
  }
})

/** Returns the segments of the current route; the overview is `['']`. */
export function useRoute() {
  const [parts, set] = useState(here)
  useEffect(() => {
    const changed = () => {
      set(here())
      scrollTo(0, 0)
    }
    addEventListener('hashchange', changed)
    return () => removeEventListener('hashchange', changed)
  }, [])
  return parts
}
