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
