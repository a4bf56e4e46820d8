// The list of recoveries, and the timeline of one recovery from detection to acknowledgement.

import { openDialog } from './dialog.js'
import { operations } from './operations.js'
import { Candidates } from './plan.js'
import { html } from './preact.js'
import { useRead } from './reads.js'
import { routeTo } from './routes.js'
import { needsAcknowledgement, describeRecovery } from './status.js'
import { formatAgo, formatTime, nameOf, enumLabel, formatDuration } from './words.js'

/** @import { RecoveryRecord, StepRecord, Witness } from 'api' */

/** @param {RecoveryRecord} record */
const tone = record => ({ RECOVERY_STATE_RUNNING: 'busy', RECOVERY_STATE_FAILED: 'bad', RECOVERY_STATE_CANCELLED: 'warn' })[/** @type {string} */ (record.state)] ?? 'good'

export function Recoveries() {
  const { value, error } = useRead('Recovery', 'ListRecoveries', { limit: 200 }, { on: event => event.recovery !== 0 || event.kind === 'acknowledged' })
  if (!value) return html`<p class="quiet">${error?.message ?? 'Loading …'}</p>`
  const unacknowledged = value.recoveries.filter(needsAcknowledgement)
  return html`
    <header class="title"><h1>Recoveries</h1>
      ${unacknowledged.length > 1 && html`<p class="actions"><button onClick=${() => openDialog(operations.acknowledge({ all: true }))}>Acknowledge all ${unacknowledged.length}</button></p>`}
    </header>
    ${!value.recoveries.length && html`<p class="quiet">No failovers or switchovers yet.</p>`}
    <div class="events">${value.recoveries.map(record => html`<div key=${record.id} class="row event ${tone(record)}">
      <time datetime=${new Date(record.started_unix_ms).toISOString()}>${formatTime(record.started_unix_ms)}</time>
      <span class="name"><a href=${routeTo('cluster', nameOf(record))}>${nameOf(record)}</a></span>
      <span class="text"><a href=${routeTo('recovery', record.id)}>${describeRecovery(record)}</a></span>
      <span class="who">${needsAcknowledgement(record) ? 'not acknowledged' : record.acknowledged?.by ?? record.requested_by}</span>
    </div>`)}</div>`
}

/** @param {{ verdict: Witness }} props */
export const NodeVerdict = ({ verdict }) => html`<li class=${verdict.finding === 'healthy' ? 'good' : verdict.not_counted ? 'quiet' : 'bad'}>
  <strong>Node ${verdict.node}</strong> ${verdict.text || verdict.finding}
  ${verdict.age_ms !== undefined && html`<span class="quiet">, ${formatDuration(verdict.age_ms)} old</span>`}
  ${verdict.not_counted && verdict.finding !== 'healthy' && html`<span class="quiet">, not counted: ${verdict.not_counted}</span>`}
  ${verdict.replicas.length > 0 && html`<span class="quiet"> (${verdict.replicas.map(({ address, sign }) => `${address} ${sign}`).join(', ')})</span>`}
</li>`

/** Shows the steps as a Gantt chart, so that parallel steps are visible. @param {{ steps: StepRecord[] }} props */
function Steps({ steps }) {
  const total = Math.max(1, ...steps.map(step => step.at_ms + step.took_ms))
  const share = (/** @type {number} */ ms) => `${100 * ms / total}%`
  return html`<table class="steps">
    <thead><tr><th>Start</th><th>Step</th><th>Server</th><th>Duration</th><th class="wide">${formatDuration(total)}</th><th>Outcome</th></tr></thead>
    <tbody>${steps.map(step => {
      const [word] = step.outcome.split(':')
      return html`<tr class=${word === 'done' ? '' : word === 'unknown' ? 'warn' : 'bad'}>
        <td class="number">${formatDuration(step.at_ms)}</td><td>${step.step.replaceAll('_', ' ')}</td><td class="name">${step.server}</td><td class="number">${formatDuration(step.took_ms)}</td>
        <td class="wide"><i class="bar" style=${{ marginLeft: share(step.at_ms), width: share(step.took_ms) }}></i></td><td>${step.outcome}</td>
      </tr>`
    })}</tbody>
  </table>`
}

/** @param {{ id: string }} props */
export function Recovery({ id }) {
  const { value: record, error } = useRead('Recovery', 'GetRecovery', { recovery: id }, { on: event => event.recovery === Number(id) || event.kind === 'acknowledged' })
  if (!record) return html`<p class="quiet">${error?.message ?? 'Loading …'}</p>`
  const name = nameOf(record)
  const isSwitchover = record.kind === 'KIND_SWITCHOVER'
  return html`
    <p><a href=${routeTo('cluster', name)}>← ${name}</a></p>
    <section class="verdict ${tone(record)}" aria-live="polite"><h1>${describeRecovery(record)}</h1>
      <p>${isSwitchover ? 'Switchover' : record.kind === 'KIND_FORCED' ? 'Forced failover' : 'Failover'} ${record.id} of ${name}, ${formatTime(record.started_unix_ms)}, ${formatAgo(record.started_unix_ms)}</p></section>
    ${needsAcknowledgement(record) && html`<p class="actions"><button class="main" onClick=${() => openDialog(operations.acknowledge({ recovery: record.id }))}>Acknowledge</button></p>`}
    <ol class="timeline">
      ${record.requested_by && html`<li><h2>Requested by ${record.requested_by}</h2>${record.waived.length > 0 && html`<p>Waived checks: ${record.waived.map(enumLabel).join(', ')}</p>`}</li>`}
      ${record.evidence.length > 0 && html`<li><h2>Node verdicts</h2><ul>${record.evidence.map(verdict => html`<${NodeVerdict} verdict=${verdict} />`)}</ul></li>`}
      <li><h2>${record.new_primary ? html`Chosen candidate: <span class="name">${record.new_primary}</span>` : 'No candidate was chosen'}</h2><${Candidates} considered=${record.considered} /></li>
      <li><h2>Steps</h2>${record.steps.length ? html`<${Steps} steps=${record.steps} />` : html`<p class="quiet">No steps were recorded.</p>`}</li>
      <li><h2>${record.lost ? 'Writes were lost' : 'No known data loss'}</h2>
        ${record.lost && html`<p class="loss"><code>${record.lost}</code></p>`}
        ${record.unprotected && html`<p class="loss">${record.unprotected}</p>`}
        ${record.left_behind.length > 0 && html`<p>Servers that were not moved to the new primary:</p><ul>${record.left_behind.map(({ address, why }) => html`<li><span class="name">${address}</span> ${why}</li>`)}</ul>`}</li>
      ${record.state !== 'RECOVERY_STATE_RUNNING' && html`<li><h2>${enumLabel(record.state)} after ${formatDuration(record.took_ms)}</h2><p>${record.reason}</p></li>`}
      ${record.acknowledged && html`<li><h2>Acknowledged by ${record.acknowledged.by}</h2><p>${record.acknowledged.comment}</p></li>`}
    </ol>`
}
