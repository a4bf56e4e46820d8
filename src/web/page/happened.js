// Rows and lists of audit events.

import { html } from './preact.js'
import { to } from './routes.js'
import { moment } from './words.js'

/** @import { Event as Happened } from 'api' */

/** The CSS class of each event kind that is highlighted. @type {Record<string, string>} */
const TONES = {
  recovery_started: 'busy', decided: 'busy', intent: 'busy', undoing: 'look', published: 'good', recovery_refused: 'look', quarantined: 'bad', alert: 'bad', rejoined: 'good',
}

/** @param {{ event: Happened, brief?: boolean }} props `brief` omits the cluster name. */
export const Line = ({ event, brief }) => html`<div class="row event ${TONES[event.kind] ?? ''}">
  <time datetime=${new Date(event.time_unix_ms).toISOString()}>${moment(event.time_unix_ms)}</time>
  ${!brief && html`<span class="name">${event.cluster && html`<a href=${to('cluster', event.alias || event.cluster)}>${event.alias || event.cluster}</a>`}</span>`}
  <span class="text">${event.recovery ? html`<a href=${to('recovery', event.recovery)}>${event.text}</a>` : event.text}</span>
  <span class="who">${event.by === 'quorate' ? '' : event.by}</span>
</div>`

/** @param {{ events: Happened[] }} props Newest first. */
export const Lines = ({ events }) => html`<div class="events">
  ${events.length ? events.map(event => html`<${Line} key=${`${event.index}.${event.part}`} event=${event} brief />`) : html`<p class="quiet">No recent events.</p>`}
</div>`
