// Formatting and parsing of durations, times, counts and names.

import { html } from './preact.js'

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

/** Created on first use, because that is slow and the first view may not need it. @type {Intl.DateTimeFormat | undefined} */
let timeFormat

/** Formats a time in the browser's zone, for example 2026-03-14 09:26:53 CET. @param {number} ms Unix milliseconds. */
export function formatTime(ms) {
  timeFormat ??= new Intl.DateTimeFormat('en-GB', { year: 'numeric', month: '2-digit', day: '2-digit', hour: '2-digit', minute: '2-digit', second: '2-digit', timeZoneName: 'short' })
  const { year, month, day, hour, minute, second, timeZoneName } = Object.fromEntries(timeFormat.formatToParts(ms).map(part => [part.type, part.value]))
  return `${year}-${month}-${day} ${hour}:${minute}:${second} ${timeZoneName}`
}

/** @param {{ ms: number }} props Unix milliseconds. */
export const Time = ({ ms }) => html`<time datetime=${new Date(ms).toISOString()}>${formatTime(ms)}</time>`

/** Renders a message: text between backticks becomes code, and an address is not wrapped at its hyphens. @param {string} text */
export const withCode = text => text.split(/(`[^`]+`|(?<!\S)\w+-[\w.-]+:\d+[.,:;]?(?!\S))/).map((part, index) => {
  if (index % 2 === 0) return part
  return part.startsWith('`') ? html`<code>${part.slice(1, -1)}</code>` : html`<span class="unbroken">${part}</span>`
})

/** @param {string} text */
export const capitalize = text => text.charAt(0).toUpperCase() + text.slice(1)

/** The length of each unit in milliseconds, and its spellings. @type {[number, RegExp][]} */
const UNITS = [[1, /^(ms|msecs?)$/], [1e3, /^(s|secs?|seconds?)$/], [6e4, /^(m|mins?|minutes?)$/], [36e5, /^(h|hrs?|hours?)$/], [864e5, /^(d|days?)$/], [6048e5, /^(w|weeks?)$/]]

/** Parses a positive duration such as 250ms, 90s, 2h or 1h30m, and returns milliseconds. @param {string} text */
export function parseSpan(text) {
  let ms = 0
  const rest = text.replace(/(\d+(?:\.\d+)?)\s*([a-z]+)/g, (_, count, unit) => {
    ms += Number(count) * (UNITS.find(([, spelling]) => spelling.test(unit))?.[0] ?? NaN)
    return ''
  })
  return !rest.trim() && ms >= 1 ? Math.round(ms) : undefined
}

/** Returns a duration as `parseSpan` takes it, to the minute unless it is shorter. @param {number} ms */
export function formatSpan(ms) {
  const minutes = Math.round(ms / 60000)
  return [minutes >= 60 && `${Math.floor(minutes / 60)}h`, minutes % 60 && `${minutes % 60}m`].filter(Boolean).join('') || `${Math.ceil(ms / 1000) || 1}s`
}

/** Converts a protobuf enum name to a label: KIND_SWITCHOVER becomes "switchover". @param {string} name */
export const enumLabel = name => name.replace(/^(KIND|RECOVERY_STATE|PHASE|ROLE|MEMBER_STATE|NODE_ROLE|WAIVER)_/, '').toLowerCase().replaceAll('_', ' ')

/** @param {number} count @param {string} noun @param {string} [many] */
export const pluralize = (count, noun, many = `${noun}s`) => `${count} ${count === 1 ? noun : many}`

/** Joins names for a sentence, and abbreviates more than two. @param {string[]} words */
export const listed = words => words.length < 3 ? words.join(' and ') : `${words.slice(0, 2).join(', ')} and ${words.length - 2} more`

/** @param {{ alias: string, cluster: string }} cluster */
export const nameOf = cluster => cluster.alias || cluster.cluster
