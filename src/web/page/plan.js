// Shows the result of a dry run: the new primary, the steps, any data loss, or the reason for a refusal.

import { Advice } from './guide.js'
import { html } from './preact.js'
import { pluralize, withCode } from './words.js'

/** @import { Considered, Operation, Plan, PlannedStep, Refusal } from 'api' */

/** Keeps each word of a heading on one line. Browsers would break a host name at its hyphens. @param {string} text */
export const unbroken = text => text.split(/(\S*\w-\w\S*)/).map((part, index) => index % 2 ? html`<span class="unbroken">${part}</span>` : part)

/** @param {{ refusal: { reason: string, text: string } }} props */
export const Refused = ({ refusal }) => html`<div class="refusal">
  <p><strong>${withCode(refusal.text)}</strong> <code>${refusal.reason}</code></p>
  <${Advice} reason=${refusal.reason} />
</div>`

/** @param {{ considered: Considered[] }} props */
export const Candidates = ({ considered }) => html`<ul class="candidates">
  ${considered.map(one => html`<li class=${one.chosen ? 'chosen' : ''}>
    <span class="name">${one.address}</span> <span>${one.chosen && html`<strong>chosen: </strong>`}${withCode(one.why)}</span>
  </li>`)}
</ul>`

/** @param {{ steps: PlannedStep[] }} props */
export function Steps({ steps }) {
  const stages = [...Map.groupBy(steps, step => step.stage).values()]
  return html`<ol class="stages">
    ${stages.map(stage => html`<li><strong>${stage[0].stage_name}</strong>
      <ul>${stage.map(step => html`<li><span class="name">${step.server}</span> ${withCode(step.text || step.step)}</li>`)}</ul>
    </li>`)}
  </ol>`
}

/** Lists the jobs of a topology operation. @param {{ operation: Operation }} props */
export const Jobs = ({ operation: { jobs, notes } }) => html`
  ${!jobs.length && html`<p class="quiet">No changes are needed.</p>`}
  <ol class="stages">${jobs.map(job => html`<li><span class="name">${job.server}</span> ${withCode(job.text)}</li>`)}</ol>
  ${notes.length > 0 && html`<ul class="warnings">${notes.map(text => html`<li>${withCode(text)}</li>`)}</ul>`}`

/** @param {{ plan: Plan }} props */
export function PlanView({ plan }) {
  const blocked = plan.blocked_by.length > 0
  return html`<div class="plan">
    ${plan.blocked_by.map((/** @type {Refusal} */ refusal) => html`<${Refused} refusal=${refusal} />`)}
    ${plan.new_primary
      ? html`<p class="exchange"><span class="name">${plan.old_primary}</span> <span aria-label="is replaced by">→</span> <span class="name">${plan.new_primary}</span></p>`
      : !blocked && html`<p>No replica can be promoted.</p>`}
    ${plan.lost && html`<p class="loss"><strong>At least ${pluralize(plan.lost_transactions, 'transaction')} would be lost,</strong> unless they are still on their way: <code>${plan.lost}</code></p>`}
    ${plan.loss_doubt ? html`<p class="loss">${plan.lost ? 'More may be lost' : 'The data loss is unknown'}: ${withCode(plan.loss_doubt)}.</p>`
      : !plan.lost && plan.new_primary && html`<p class="quiet">No data loss is expected.</p>`}
    ${plan.warnings.length > 0 && html`<ul class="warnings">${plan.warnings.map(text => html`<li>${withCode(text)}</li>`)}</ul>`}
    ${plan.considered.length > 0 && html`<details><summary>Candidates (${plan.considered.length} considered)</summary><${Candidates} considered=${plan.considered} /></details>`}
    ${plan.steps.length > 0 && html`<details open=${!blocked}><summary>Steps (${plan.steps.length})</summary><${Steps} steps=${plan.steps} /></details>`}
  </div>`
}
