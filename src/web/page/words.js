// Formatting and parsing of durations, times, counts and names.

/** Formats a duration, for example 98 ms, 1.5 s, 12 min, 3 h or 2 d. @param {number} ms */
export function formatDuration(ms) {
  if (ms < 1000) return `${Math.round(ms)} ms`
  const s = ms / 1000
  if (s < 10) return `${Number(s.toFixed(1))} s`
  if (s < 120) return `${Math.round(s)} s`
  if (s < 7200) return `${Math.round(s / 60)} min`
  if (s < 172800) return `${Math.round(s / 3600)} h`
  return `${Math.round(s / 86400)} d`
}

/** @param {number} ms Unix milliseconds. */
export function formatAgo(ms) {
  const elapsed = Date.now() - ms
  return elapsed < 2000 ? 'just now' : `${formatDuration(elapsed)} ago`
}

/** Returns a formatter that is created on first use, because that is slow and the overview shows no times. @param {Intl.DateTimeFormatOptions} options */
function format(options) {
  /** @type {Intl.DateTimeFormat | undefined} */
  let formatter
  return (/** @type {Date} */ at) => (formatter ??= new Intl.DateTimeFormat('en-GB', options)).format(at)
}
const clock = format({ hour: '2-digit', minute: '2-digit', second: '2-digit' })
const day = format({ weekday: 'short', day: 'numeric', month: 'short' })

/** Formats a time, with the date unless it is today. @param {number} ms Unix milliseconds. */
export function formatTime(ms) {
  const at = new Date(ms)
  return at.toDateString() === new Date().toDateString() ? clock(at) : `${day(at)} ${clock(at)}`
}

/** Parses a duration such as 250ms, 90s, 30m, 2h or 1d, and returns milliseconds. @param {string} text */
export function parseSpan(text) {
  const found = text.trim().match(/^(\d+(?:\.\d+)?)\s*(ms|s|m|min|h|d)$/)
  /** @type {Record<string, number>} */
  const units = { ms: 1, s: 1000, m: 60000, min: 60000, h: 3600000, d: 86400000 }
  return found ? Math.round(Number(found[1]) * units[found[2]]) : undefined
}

/** Converts a protobuf enum name to a label: KIND_SWITCHOVER becomes "switchover". @param {string} name */
export const enumLabel = name => name.replace(/^(KIND|RECOVERY_STATE|PHASE|ROLE|MEMBER_STATE|NODE_ROLE|WAIVER)_/, '').toLowerCase().replaceAll('_', ' ')

/** @param {number} count @param {string} noun @param {string} [many] */
export const pluralize = (count, noun, many = `${noun}s`) => `${count} ${count === 1 ? noun : many}`

/** Joins names for a sentence, and abbreviates more than two. @param {string[]} words */
export const listed = words => words.length < 3 ? words.join(' and ') : `${words.slice(0, 2).join(', ')} and ${words.length - 2} more`

/** @param {{ alias: string, cluster: string }} cluster */
export const nameOf = cluster => cluster.alias || cluster.cluster
