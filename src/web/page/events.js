// Rows and lists of audit events.

import { html, useState } from './preact.js'
import { routeTo } from './routes.js'
import { pluralize, Time, withCode } from './words.js'

/** @import { Event as AuditEvent } from 'api' */

/** The CSS class of each event kind that is highlighted. @type {Record<string, string>} */
const TONES = {
  recovery_started: 'busy', decided: 'busy', intent: 'busy', undoing: 'warn', published: 'good', recovery_refused: 'warn', quarantined: 'bad', alert: 'bad', rejoined: 'good',
  problem_began: 'warn', problem_ended: 'good',
}

/** The number of events that a list shows until it is expanded. */
const FOLDED_LENGTH = 12

/** Returns whether an event only says that a node finds the primary healthy. @param {AuditEvent} event */
export const isRoutine = event => event.routine

/** @param {{ event: AuditEvent, brief?: boolean }} props `brief` omits the cluster name. */
export const EventRow = ({ event, brief }) => html`<div class="row event ${TONES[event.kind] ?? ''}">
  <${Time} ms=${event.time_unix_ms} />
  ${!brief && html`<span class="event-cluster">${event.cluster && html`<a href=${routeTo('cluster', event.alias || event.cluster)}>${event.alias || event.cluster}</a>`}</span>`}
  <span class="text" title=${brief ? undefined : event.text}>${event.recovery ? html`<a href=${routeTo('recovery', event.recovery)}>${withCode(event.text)}</a>` : withCode(event.text)}</span>
  <span class="who">${event.by === 'quorate' ? '' : event.by}</span>
</div>`

/** Shows the newest events. Older and routine ones are folded away. @param {{ events: AuditEvent[] }} props Newest first. */
export function EventList({ events }) {
  const [expanded, setExpanded] = useState(false)
  const notable = events.filter(event => !isRoutine(event))
  const folded = notable.slice(0, FOLDED_LENGTH), hidden = events.length - folded.length
  return html`<div class="sheet events">
    ${(expanded ? events : folded).map(event => html`<${EventRow} key=${`${event.index}.${event.part}`} event=${event} brief />`)}
    ${!events.length && html`<p class="empty">No recent events.</p>`}
    ${hidden > 0 && html`<button class="unfold" aria-expanded=${expanded} onClick=${() => setExpanded(!expanded)}>
      ${expanded ? 'Hide' : 'Show'} ${pluralize(hidden, notable.length > FOLDED_LENGTH ? 'older or routine event' : 'routine event')}
    </button>`}
  </div>`
}
