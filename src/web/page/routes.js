// Routes of the views. They are in the URL fragment, so the web UI works under any path prefix of a reverse
// proxy.

import { useLayoutEffect, useState } from './preact.js'

/** @param {...(string | number)} parts */
export const routeTo = (...parts) => `#/${parts.map(part => encodeURIComponent(part)).join('/')}`

/** @param {string} href */
export const navigate = href => void (location.hash = href)

/** Returns the segments of the route in the URL. */
export const currentRoute = () => location.hash.replace(/^#\/?/, '').split('/').map(part => {
  try {
    return decodeURIComponent(part)
  } catch {
    return part
  }
})

/** Returns the segments of the current route; the overview is `['']`. */
export function useRoute() {
  const [parts, set] = useState(currentRoute)
  useLayoutEffect(() => {
    const changed = () => {
      set(currentRoute())
      scrollTo(0, 0)
    }
    addEventListener('hashchange', changed)
    return () => removeEventListener('hashchange', changed)
  }, [])
  return parts
}
