// The audit log view: all events, newest first, with a plain-text search.

import { EventRow, isRoutine } from './events.js'
import { useLive } from './live.js'
import { html, useState } from './preact.js'
import { Pending, useRead } from './reads.js'
import { Rows } from './rows.js'

/** @import { Event as AuditEvent } from 'api' */

/** Maximum number of events that a node returns in one response. */
const MAX_EVENTS = 10000

/** @param {{ words: string }} props */
export function Audit({ words: initialSearch = '' }) {
  const [search, setSearch] = useState(initialSearch)
  const [limit, setLimit] = useState(1000)
  const [showRoutine, setShowRoutine] = useState(false)
  const { value, error } = useRead('Events', 'ListEvents', { newest: true, limit }, { every: 60000 })
  const { events: streamed } = useLive()
  if (!value) return html`<${Pending} error=${error} />`

  const newest = value.next_index
  const all = [...value.events, ...streamed.filter(event => event.index >= newest)].reverse()
  const words = search.toLowerCase().split(/\s+/).filter(Boolean)
  const found = all.filter(event => showRoutine || !isRoutine(event)).filter(event => {
    const text = `${event.kind} ${event.alias} ${event.cluster} ${event.server} ${event.by} ${event.recovery || ''} ${event.text}`.toLowerCase()
    return words.every(word => text.includes(word))
  })
  return html`
    <header class="title"><h1>Audit log</h1><p class="quiet">What Quorate and its users have done, newest first.</p></header>
    <div class="tools">
      <input type="search" class="filter" placeholder="Search by user, event, cluster or server" aria-label="Search the audit log" value=${search} onInput=${(/** @type {any} */ event) => setSearch(event.target.value)} />
      <label class="check"><input type="checkbox" checked=${showRoutine} onChange=${(/** @type {any} */ event) => setShowRoutine(event.target.checked)} /> Show routine events</label>
      <span class="quiet" role="status">${found.length} of the latest ${all.length} events</span>
      ${value.events.length >= limit && limit < MAX_EVENTS && html`<button onClick=${() => setLimit(MAX_EVENTS)}>Load older events</button>`}
    </div>
    <div class="sheet audit"><${Rows} items=${found.map(event => ({ key: `${event.index}.${event.part}`, event }))}
      row=${(/** @type {{ event: AuditEvent }} */ { event }) => html`<${EventRow} event=${event} />`} />
      ${!found.length && html`<p class="empty">No event matches.</p>`}</div>`
}
