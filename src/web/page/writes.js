// Shows whether a cluster takes writes, as the node has assessed it.

import { mayOperate } from './api.js'
import { startOperation } from './lazy.js'
import { html } from './preact.js'
import { useRead } from './reads.js'
import { routeTo } from './routes.js'
import { capitalize, formatDuration, formatTime, nameOf, withCode } from './words.js'

/** @import { Assessment } from 'api' */

/** Keeps the assessments of one cluster, or of all, current. @param {string} [cluster] */
export function useAssessments(cluster = '') {
  const isRelevant = (/** @type {{ cluster: string, alias: string }} */ event) => !cluster || [event.cluster, event.alias].includes(cluster)
  return useRead('Topology', 'ListAssessments', { cluster }, { every: cluster ? 1000 : 1500, on: isRelevant })
}

/** @param {Assessment} assessment */
function title({ writes, since_unix_ms, down_for_ms, may_be_longer, ...names }) {
  if (writes === 'read_only') return `${nameOf(names)} is read-only by request`
  if (writes !== 'down') return `It is unknown whether ${nameOf(names)} takes writes`
  return `Writes to ${nameOf(names)} are down${since_unix_ms ? ` for ${may_be_longer ? 'at least ' : ''}${formatDuration(down_for_ms)}, since ${formatTime(since_unix_ms)}` : ''}`
}

/**
 * The commands that a way out can name. Each has the label of its button, and returns a route, or an operation and its subject.
 * @type {[RegExp, string, (words: string[]) => string | [string, object]][]}
 */
const BUTTONS = [
  [/^nodes status$/, 'View nodes', () => routeTo('nodes')],
  [/^plan (\S+)$/, 'View plan', ([cluster]) => routeTo('plan', cluster)],
  [/^recovery (\d+)$/, 'View recovery', ([id]) => routeTo('recovery', id)],
  [/^ack (\d+) --comment \w+$/, 'Acknowledge', ([id]) => ['acknowledge', { recovery: Number(id) }]],
  [/^read-only on (\S+)$/, 'Make read-only', ([server]) => ['readOnly', { server, on: true }]],
  [/^read-only off (\S+)$/, 'Make writable', ([server]) => ['readOnly', { server, on: false }]],
  [/^replica start (\S+)$/, 'Start replication', ([server]) => ['replication', { server, start: true }]],
  [/^semi-sync (on|off) (\S+)$/, 'Set semi-sync', ([state, cluster]) => ['semiSync', { cluster, acks: Number(state === 'on') }]],
  [/^set-primary (\S+)$/, 'Accept as primary', ([server]) => ['setPrimary', { server }]],
  [/^failover (\S+)((?: --waive \w+)*)$/, 'Fail over', ([cluster, flags]) => ['failover', { cluster, waive: flags.split(' --waive ').slice(1) }]],
  [/^policy set --cluster (\S+) (\w+)=(\S+)$/, 'Change policy', ([cluster, key, value]) => ['policy', { cluster, key, value }]],
]

/** @param {{ command: string, assessment: Assessment }} props */
function WayButton({ command, assessment }) {
  const text = command.replace(/^quorate /, ''), [pattern, label, targetOf] = BUTTONS.find(([pattern]) => pattern.test(text)) ?? []
  const target = pattern && targetOf?.(pattern.exec(text)?.slice(1) ?? [])
  if (typeof target === 'string') return html`<a class="button" href=${target}>${label}</a>`
  return target && mayOperate(assessment) ? html`<button onClick=${() => startOperation(...target)}>${label}</button>` : null
}

/** The banner of a cluster that is not seen to take writes. @param {{ assessment?: Assessment }} props */
export function Writes({ assessment }) {
  if (!assessment || assessment.writes === 'working') return null
  const { writes, why, ends_by_itself, waiting_for, ways_out } = assessment
  const level = writes === 'down' ? ends_by_itself ? 'busy' : 'bad' : writes === 'read_only' ? 'note' : 'warn'
  return html`<section class="card writes ${level}">
    <h2>${title(assessment)}</h2>
    <p>${withCode(capitalize(why))}.</p>
    ${writes !== 'unknown' && html`<p><strong>${ends_by_itself ? `This should end by itself: Quorate is waiting for ${waiting_for}.` : 'This will not end by itself.'}</strong></p>`}
    ${ways_out.length > 0 && html`<ol aria-label="Ways out, safest first">${ways_out.map(({ action, command, cost }) =>
      html`<li>${action}${command ? html`: <code>${command}</code>` : '.'} <span class="quiet">Cost: ${cost}.</span>
        <${WayButton} command=${command} assessment=${assessment} /></li>`)}</ol>`}
  </section>`
}

/** The banner for a view that needs the assessment for nothing else. @param {{ cluster: string }} props */
export const WritesOf = ({ cluster }) => html`<${Writes} assessment=${useAssessments(cluster).value?.assessments[0]} />`
