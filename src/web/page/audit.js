// The audit log view: all events, newest first, with a plain-text search.

import { EventRow } from './events.js'
import { useLive } from './live.js'
import { html, useState } from './preact.js'
import { useRead } from './reads.js'
import { Rows } from './rows.js'

/** @import { Event as AuditEvent } from 'api' */

/** Maximum number of events that a node returns in one response. */
const MAX_EVENTS = 10000

/** @param {{ words: string }} props */
export function Audit({ words: initialSearch = '' }) {
  const [search, setSearch] = useState(initialSearch)
  const [limit, setLimit] = useState(1000)
  const { value, error } = useRead('Events', 'ListEvents', { newest: true, limit })
  const { events: streamed } = useLive()
  if (!value) return html`<p class="quiet">${error?.message ?? 'Loading …'}</p>`

  const newest = value.next_index
  const all = [...value.events, ...streamed.filter(event => event.index >= newest)].reverse()
  const words = search.toLowerCase().split(/\s+/).filter(Boolean)
  const found = all.filter(event => {
    const text = `${event.kind} ${event.alias} ${event.cluster} ${event.server} ${event.by} ${event.recovery || ''} ${event.text}`.toLowerCase()
    return words.every(word => text.includes(word))
  })
  return html`
    <header class="title"><h1>Audit log</h1></header>
    <div class="tools">
      <input type="search" class="filter" placeholder="Search by user, event, cluster or server" aria-label="Search the audit log" value=${search} onInput=${(/** @type {any} */ event) => setSearch(event.target.value)} />
      <span class="quiet" role="status">${found.length} of the latest ${all.length} events</span>
      ${value.events.length >= limit && limit < MAX_EVENTS && html`<button onClick=${() => setLimit(MAX_EVENTS)}>Load older events</button>`}
    </div>
    <div class="events"><${Rows} items=${found.map(event => ({ key: `${event.index}.${event.part}`, event }))}
      row=${(/** @type {{ event: AuditEvent }} */ { event }) => html`<${EventRow} event=${event} />`} /></div>`
}
