// Rows and lists of audit events.

import { html } from './preact.js'
import { routeTo } from './routes.js'
import { formatTime } from './words.js'

/** @import { Event as AuditEvent } from 'api' */

/** The CSS class of each event kind that is highlighted. @type {Record<string, string>} */
const TONES = {
  recovery_started: 'busy', decided: 'busy', intent: 'busy', undoing: 'warn', published: 'good', recovery_refused: 'warn', quarantined: 'bad', alert: 'bad', rejoined: 'good',
}

/** @param {{ event: AuditEvent, brief?: boolean }} props `brief` omits the cluster name. */
export const EventRow = ({ event, brief }) => html`<div class="row event ${TONES[event.kind] ?? ''}">
  <time datetime=${new Date(event.time_unix_ms).toISOString()}>${formatTime(event.time_unix_ms)}</time>
  ${!brief && html`<span class="name">${event.cluster && html`<a href=${routeTo('cluster', event.alias || event.cluster)}>${event.alias || event.cluster}</a>`}</span>`}
  <span class="text">${event.recovery ? html`<a href=${routeTo('recovery', event.recovery)}>${event.text}</a>` : event.text}</span>
  <span class="who">${event.by === 'quorate' ? '' : event.by}</span>
</div>`

/** @param {{ events: AuditEvent[] }} props Newest first. */
export const EventList = ({ events }) => html`<div class="events">
  ${events.length ? events.map(event => html`<${EventRow} key=${`${event.index}.${event.part}`} event=${event} brief />`) : html`<p class="quiet">No recent events.</p>`}
</div>`
