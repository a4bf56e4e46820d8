// The failover plan view: what would happen if the primary failed now, and each node's current verdict on it.

import { PlanView, Refused, unbroken } from './plan.js'
import { html } from './preact.js'
import { useRead } from './reads.js'
import { NodeVerdict } from './recovery.js'
import { routeTo } from './routes.js'
import { nameOf, withCode } from './words.js'
import { WritesOf } from './writes.js'

/** @param {{ name: string }} props */
export function FailoverPlan({ name }) {
  const { value, error } = useRead('Recovery', 'Explain', { cluster: name }, { every: 3000, on: event => event.alias === name || event.cluster === name })
  if (!value) return html`<p class="quiet">${withCode(error?.message ?? 'Querying the servers …')}</p>`
  const candidate = value.plan?.new_primary
  // Here, "no quorum" would read as if the nodes had lost theirs.
  const votes = value.agreement?.text.replace(/^no quorum: /, '') ?? ''
  const outcome = value.against.length ? 'manual action would be needed' : candidate ? `${candidate} would take over` : 'no replica could take over'
  return html`
    <p class="crumb"><a href=${routeTo('cluster', nameOf(value))}>← ${nameOf(value)}</a></p>
    <${WritesOf} cluster=${name} />
    <section class="verdict ${value.against.length || !candidate ? 'warn' : 'good'}" aria-live="polite">
      <h1>${unbroken(`If ${value.primary || 'the primary'} failed now, ${outcome}`)}</h1>
      <p>${value.agreement?.agreed ? 'The nodes agree that it has failed' : 'No failure is confirmed'}: ${withCode(votes)}</p>
    </section>
    ${value.against.map(refusal => html`<${Refused} refusal=${refusal} />`)}
    ${value.plan_refusal && html`<${Refused} refusal=${value.plan_refusal} />`}
    ${value.plan && html`<${PlanView} plan=${{ ...value.plan, blocked_by: [] }} />`}
    <h2>Node verdicts</h2>
    <ul class="witnesses">${value.witnesses.map(verdict => html`<${NodeVerdict} verdict=${verdict} />`)}</ul>
    ${value.orders.length > 0 && html`<h2>Pending fences and rejoins</h2><ul>${value.orders.map(order => html`<li><span class="name">${order.server}</span> ${order.stage}: ${withCode(order.text)}</li>`)}</ul>`}`
}
