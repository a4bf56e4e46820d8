// The list of recoveries, and the timeline of one recovery from detection to acknowledgement.

import { ask } from './dialog.js'
import { operations } from './operations.js'
import { Candidates } from './plan.js'
import { html } from './preact.js'
import { useRead } from './reads.js'
import { to } from './routes.js'
import { awaits, told } from './situation.js'
import { ago, moment, nameOf, plain, span } from './words.js'

/** @import { RecoveryRecord, StepRecord, Witness } from 'api' */

/** @param {RecoveryRecord} record */
const tone = record => ({ RECOVERY_STATE_RUNNING: 'busy', RECOVERY_STATE_FAILED: 'bad', RECOVERY_STATE_CANCELLED: 'look' })[/** @type {string} */ (record.state)] ?? 'good'

export function Recoveries() {
  const { value, error } = useRead('Recovery', 'ListRecoveries', { limit: 200 }, { on: event => event.recovery !== 0 || event.kind === 'acknowledged' })
  if (!value) return html`<p class="quiet">${error?.message ?? 'Looking …'}</p>`
  const open = value.recoveries.filter(awaits)
  return html`
    <header class="title"><h1>Recoveries</h1>
      ${open.length > 1 && html`<p class="actions"><button onClick=${() => ask(operations.acknowledge({ all: true }))}>Acknowledge all ${open.length}</button></p>`}
    </header>
    ${!value.recoveries.length && html`<p class="quiet">No failovers or switchovers yet.</p>`}
    <div class="events">${value.recoveries.map(record => html`<div key=${record.id} class="row event ${tone(record)}">
      <time datetime=${new Date(record.started_unix_ms).toISOString()}>${moment(record.started_unix_ms)}</time>
      <span class="name"><a href=${to('cluster', nameOf(record))}>${nameOf(record)}</a></span>
      <span class="text"><a href=${to('recovery', record.id)}>${told(record)}</a></span>
      <span class="who">${awaits(record) ? 'not acknowledged' : record.acknowledged?.by ?? record.requested_by}</span>
    </div>`)}</div>`
}

/** @param {{ witness: Witness }} props */
export const Said = ({ witness }) => html`<li class=${witness.finding === 'healthy' ? 'good' : witness.not_counted ? 'quiet' : 'bad'}>
  <strong>Node ${witness.node}</strong> ${witness.text || witness.finding}
  ${witness.age_ms !== undefined && html`<span class="quiet">, ${span(witness.age_ms)} old</span>`}
  ${witness.not_counted && witness.finding !== 'healthy' && html`<span class="quiet">, not counted: ${witness.not_counted}</span>`}
  ${witness.replicas.length > 0 && html`<span class="quiet"> (${witness.replicas.map(({ address, sign }) => `${address} ${sign}`).join(', ')})</span>`}
</li>`

/** Shows the steps as a Gantt chart, so that parallel steps are visible. @param {{ steps: StepRecord[] }} props */
function Steps({ steps }) {
  const whole = Math.max(1, ...steps.map(step => step.at_ms + step.took_ms))
  const share = (/** @type {number} */ ms) => `${100 * ms / whole}%`
  return html`<table class="steps">
    <thead><tr><th>Start</th><th>Step</th><th>Server</th><th>Duration</th><th class="wide">${span(whole)}</th><th>Outcome</th></tr></thead>
    <tbody>${steps.map(step => {
      const [word] = step.outcome.split(':')
      return html`<tr class=${word === 'done' ? '' : word === 'unknown' ? 'look' : 'bad'}>
        <td class="number">${span(step.at_ms)}</td><td>${step.step.replaceAll('_', ' ')}</td><td class="name">${step.server}</td><td class="number">${span(step.took_ms)}</td>
        <td class="wide"><i class="bar" style=${{ marginLeft: share(step.at_ms), width: share(step.took_ms) }}></i></td><td>${step.outcome}</td>
      </tr>`
    })}</tbody>
  </table>`
}

/** @param {{ id: string }} props */
export function Recovery({ id }) {
  const { value: record, error } = useRead('Recovery', 'GetRecovery', { recovery: id }, { on: event => event.recovery === Number(id) || event.kind === 'acknowledged' })
  if (!record) return html`<p class="quiet">${error?.message ?? 'Looking …'}</p>`
  const name = nameOf(record)
  const planned = record.kind === 'KIND_SWITCHOVER'
  return html`
    <p><a href=${to('cluster', name)}>← ${name}</a></p>
    <section class="verdict ${tone(record)}" aria-live="polite"><h1>${told(record)}</h1>
      <p>${planned ? 'Switchover' : record.kind === 'KIND_FORCED' ? 'Forced failover' : 'Failover'} ${record.id} of ${name}, ${moment(record.started_unix_ms)}, ${ago(record.started_unix_ms)}</p></section>
    ${awaits(record) && html`<p class="actions"><button class="main" onClick=${() => ask(operations.acknowledge({ recovery: record.id }))}>Acknowledge</button></p>`}
    <ol class="story">
      ${record.requested_by && html`<li><h2>Requested by ${record.requested_by}</h2>${record.waived.length > 0 && html`<p>Waived checks: ${record.waived.map(plain).join(', ')}</p>`}</li>`}
      ${record.evidence.length > 0 && html`<li><h2>Node verdicts</h2><ul>${record.evidence.map(witness => html`<${Said} witness=${witness} />`)}</ul></li>`}
      <li><h2>${record.new_primary ? html`Chosen candidate: <span class="name">${record.new_primary}</span>` : 'No candidate was chosen'}</h2><${Candidates} considered=${record.considered} /></li>
      <li><h2>Steps</h2>${record.steps.length ? html`<${Steps} steps=${record.steps} />` : html`<p class="quiet">No steps were recorded.</p>`}</li>
      <li><h2>${record.lost ? 'Writes were lost' : 'No known data loss'}</h2>
        ${record.lost && html`<p class="loss"><code>${record.lost}</code></p>`}
        ${record.unprotected && html`<p class="loss">${record.unprotected}</p>`}
        ${record.left_behind.length > 0 && html`<p>Servers that were not moved to the new primary:</p><ul>${record.left_behind.map(({ address, why }) => html`<li><span class="name">${address}</span> ${why}</li>`)}</ul>`}</li>
      ${record.state !== 'RECOVERY_STATE_RUNNING' && html`<li><h2>${plain(record.state)} after ${span(record.took_ms)}</h2><p>${record.reason}</p></li>`}
      ${record.acknowledged && html`<li><h2>Acknowledged by ${record.acknowledged.by}</h2><p>${record.acknowledged.comment}</p></li>`}
    </ol>`
}
