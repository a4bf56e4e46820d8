// Shows the operations and drains that operators have started: while they run, and after a failure until it is dismissed.

import { mayOperate } from './api.js'
import { startOperation } from './lazy.js'
import { html, useState } from './preact.js'
import { useRead } from './reads.js'
import { formatAgo, nameOf, withCode } from './words.js'

/** @import { Operation } from 'api' */

const FAILURE_SHOWN_MS = 86_400_000
const DISMISSED_MAX = 200

/** The tone and the heading of each state that is shown. @type {Record<string, [string, string]>} */
const HEADINGS = { running: ['busy', 'Running'], undoing: ['busy', 'Stopping'], undone: ['bad', 'Not completed'], unfinished: ['bad', 'Not completed, and not fully rolled back'] }

/** @param {{ cluster?: string }} props Without a cluster, the work of all is shown. */
export function RunningWork({ cluster = '' }) {
  const { value } = useRead('Arrange', 'ListOperations', { cluster, limit: cluster ? 50 : 200 }, { every: cluster ? 1000 : 3000, on: event => event.by !== 'quorate' })
  const [dismissed, setDismissed] = useState(() => localStorage.getItem('dismissed')?.split(' ') ?? [])
  const keyOf = (/** @type {Operation} */ work) => `${work.cluster}/${work.id}`
  const dismiss = (/** @type {Operation} */ work) => {
    const all = [keyOf(work), ...dismissed].slice(0, DISMISSED_MAX)
    localStorage.setItem('dismissed', all.join(' '))
    setDismissed(all)
  }
  return (value?.operations ?? []).filter(work => work.requested_by !== 'quorate' && work.state in HEADINGS).map(work => {
    const [tone, heading] = HEADINGS[work.state], hasFailed = tone === 'bad'
    if (hasFailed && (dismissed.includes(keyOf(work)) || Date.now() - work.started_unix_ms > FAILURE_SHOWN_MS)) return null
    return html`<article key=${work.id} class="card recovery-card work ${tone}">
      <div>
        <p><strong>${heading}: ${withCode(work.wish)}</strong> <span class="quiet">${!cluster && `in ${nameOf(work)}, `}${formatAgo(work.started_unix_ms)}, by ${work.requested_by}</span></p>
        ${work.why && html`<p>${withCode(work.why)}</p>`}
        ${work.left.map(({ server, why }) => html`<p class="loss">${withCode(`${server} could not be restored: ${why}`)}</p>`)}
      </div>
      <p class="actions">
        ${work.state === 'running' && mayOperate(work) && html`<button class="destructive" onClick=${() => startOperation('cancel', work)}>Cancel it</button>`}
        ${hasFailed && html`<button onClick=${() => dismiss(work)}>Dismiss</button>`}
      </p>
    </article>`
  })
}
