// The list of recoveries, and the page of one recovery: its outcome first, then its timeline from detection to
// acknowledgement.

import { mayOperate, mayOperateAll } from './api.js'
import { openDialog } from './dialog.js'
import { operations } from './operations.js'
import { dataLoss, writeDowntime } from './outcome.js'
import { Candidates } from './plan.js'
import { html, useRef } from './preact.js'
import { Pending, useRead } from './reads.js'
import { routeTo } from './routes.js'
import { comparisonOf, describeRecovery, leftBehindBySwitchover, lostData, needsAcknowledgement } from './status.js'
import { capitalize, enumLabel, formatAgo, formatDuration, nameOf, pluralize, Time, withCode } from './words.js'

/** @import { RecoveryContext, RecoveryRecord, StepRecord, Witness } from 'api' */
/** @import { Answer } from './outcome.js' */

/** @param {RecoveryRecord} record */
const tone = record => ({ RECOVERY_STATE_RUNNING: 'busy', RECOVERY_STATE_FAILED: 'bad', RECOVERY_STATE_CANCELLED: 'warn' })[/** @type {string} */ (record.state)] ?? (lostData(record) ? 'bad' : leftBehindBySwitchover(record).length ? 'warn' : 'good')

/** @param {RecoveryRecord} record */
const kindLabel = record => record.kind === 'KIND_FORCED' ? 'Forced failover' : capitalize(enumLabel(record.kind))

/** @param {{ record: RecoveryRecord }} props */
const RecoveryRow = ({ record }) => html`<div class="row event ${tone(record)}">
  <${Time} ms=${record.started_unix_ms} />
  <span class="event-cluster"><a href=${routeTo('cluster', nameOf(record))}>${nameOf(record)}</a></span>
  <span class="text"><a href=${routeTo('recovery', record.id)}>${withCode(describeRecovery(record))}</a></span>
  ${record.state === 'RECOVERY_STATE_SUCCEEDED' && lostData(record) && html`<span class="badge bad">data lost</span>`}
  ${needsAcknowledgement(record) && html`<span class="badge warn">not acknowledged</span>`}
  <span class="who">${kindLabel(record)}${record.requested_by && ` by ${record.requested_by}`}</span>
</div>`

export function Recoveries() {
  const { value, error } = useRead('Recovery', 'ListRecoveries', { limit: 200 }, { every: 30000, on: event => event.recovery !== 0 || event.kind === 'acknowledged' })
  if (!value) return html`<${Pending} error=${error} />`
  const unacknowledged = value.recoveries.filter(needsAcknowledgement)
  return html`
    <header class="title"><h1>Recoveries</h1><p class="quiet">Failovers and switchovers, newest first.</p>
      ${unacknowledged.length > 1 && mayOperateAll() && html`<p class="actions"><button onClick=${() => openDialog(operations.acknowledge({}))}>Acknowledge all ${unacknowledged.length}</button></p>`}
    </header>
    <div class="sheet events">
      ${value.recoveries.map(record => html`<${RecoveryRow} key=${record.id} record=${record} />`)}
      ${!value.recoveries.length && html`<p class="empty">No failovers or switchovers yet.</p>`}
    </div>`
}

/** Summarizes the state of the replicas' connections to the primary. Small groups are named. @param {Witness} verdict */
const describeReplicas = verdict => [...Map.groupBy(verdict.replicas, replica => replica.sign)]
  .map(([sign, replicas]) => `${replicas.length > 4 ? replicas.length : replicas.map(replica => replica.address).join(', ')} ${sign === 'lost' ? 'lost the connection' : sign}`).join('; ')

/** The labels of steps whose names are not self-explanatory. @type {Record<string, string>} */
const STEP_LABELS = {
  stop_receiver: 'stop IO thread', start_receiver: 'start IO thread', restart_receiver: 'restart IO thread', read_facts: 'read state', drain: 'catch up',
  point: 'change source', mark: 'write ownership marker', tend: 'run command', kill_predecessors: 'kill stale sessions', enable_semi_sync_source: 'enable semi-sync',
  disable_semi_sync_source: 'disable semi-sync', restore_semi_sync_source: 'restore semi-sync',
}

/** @param {{ verdict: Witness }} props */
export const NodeVerdict = ({ verdict }) => html`<li class=${verdict.finding === 'healthy' ? 'good' : verdict.not_counted || verdict.finding === 'blind' ? 'quiet' : 'bad'}>
  <strong>Node ${verdict.node}:</strong> ${withCode(verdict.text || (verdict.finding === 'blind' ? 'no recent probe results' : verdict.finding))}
  ${verdict.age_ms !== undefined && html`<span class="quiet">, ${formatDuration(verdict.age_ms)} old</span>`}
  ${verdict.not_counted && verdict.finding !== 'healthy' && html`<span class="quiet">, not counted: ${verdict.not_counted}</span>`}
  ${verdict.replicas.length > 0 && html`<small class="evidence">Replicas: ${withCode(describeReplicas(verdict))}</small>`}
</li>`

/** Shows the steps as a Gantt chart, so that parallel steps are visible. @param {{ steps: StepRecord[] }} props */
function Steps({ steps }) {
  const total = Math.max(1, ...steps.map(step => step.at_ms + step.took_ms))
  // Steps are recorded as they end. Their start times are comparable only if one node ran them all.
  const ordered = steps.every(step => step.node === steps[0].node) ? steps.toSorted((a, b) => a.at_ms - b.at_ms) : steps
  const share = (/** @type {number} */ ms) => `${100 * ms / total}%`
  return html`<div class="sheet scrolls" tabindex="0" role="region" aria-label="Steps"><table class="steps">
    <thead><tr><th class="number">Start</th><th>Step</th><th>Server</th><th class="number">Duration</th><th class="wide">0 to ${formatDuration(total)}</th><th>Outcome</th></tr></thead>
    <tbody>${ordered.map(step => {
      return html`<tr class=${step.result === 'done' ? '' : step.result === 'unknown' ? 'warn' : 'bad'}>
        <td class="number">${formatDuration(step.at_ms)}</td><td class="step">${STEP_LABELS[step.step] ?? step.step.replaceAll('_', ' ')}</td><td class="name">${step.server}</td><td class="number">${formatDuration(step.took_ms)}</td>
        <td class="wide"><i class="bar" style=${{ marginLeft: share(step.at_ms), width: share(step.took_ms) }}></i></td><td>${withCode(step.outcome)}</td>
      </tr>`
    })}</tbody>
  </table></div>`
}

/** @param {{ question: string, children?: unknown } & Answer} props */
const AnswerCard = ({ question, level, answer, detail, children }) => html`<section class="panel outcome ${level}">
  <h2>${question}</h2><p class="outcome-answer">${answer}</p>${detail && html`<p>${withCode(detail)}</p>`}${children}
</section>`

/** Answers the three questions. @param {{ record: RecoveryRecord, context?: RecoveryContext }} props */
function Outcome({ record, context }) {
  const isRunning = record.state === 'RECOVERY_STATE_RUNNING', recorded = context?.tasks ?? []
  const problems = (isRunning ? [] : context?.problems_now ?? []).filter(problem => recorded.every(task => task.server !== problem.server))
  const tasks = [...problems.map(({ server, text }) => ({ level: 'warn', server, text: capitalize(text), acknowledge: 0 })), ...recorded]
  /** @type {Omit<Answer, 'detail'>} */
  const summary = tasks.length ? { level: tasks.some(task => task.level === 'bad') ? 'bad' : 'warn', answer: pluralize(tasks.length, 'task') }
    : isRunning ? { level: 'busy', answer: 'Wait for the outcome' }
    : context ? { level: 'good', answer: 'Nothing' } : { level: 'note', answer: 'Unknown' }
  return html`<div class="outcomes">
    <${AnswerCard} question="Was anything lost?" ...${dataLoss(record)} />
    <${AnswerCard} question="How long were writes down?" ...${writeDowntime(record, context)} />
    <${AnswerCard} question="What is left to do?" ...${summary} detail=${context ? '' : 'Checking the servers …'}>
      ${tasks.length > 0 && html`<ul>${tasks.map(({ text, server, acknowledge }) => html`<li>${withCode(text)}.${' '}
        ${server && html`<a class="task-link" href=${routeTo('server', nameOf(record), server)}>View server</a>`}
        ${acknowledge > 0 && mayOperate(record) && html`<button class="main" onClick=${() => openDialog(operations.acknowledge({ recovery: acknowledge }))}>Acknowledge</button>`}</li>`)}</ul>`}
    <//>
  </div>`
}

/** @param {{ record: RecoveryRecord, context?: RecoveryContext }} props */
const Timeline = ({ record, context }) => html`<ol class="timeline">
  ${context && context.problems_before.length > 0 && html`<li><h3>Already wrong</h3>
    <ul>${context.problems_before.map(problem => html`<li class="warn">Since <${Time} ms=${problem.began_unix_ms} />: ${withCode(problem.text)}</li>`)}</ul></li>`}
  ${context && context.outage_began_unix_ms > 0 && html`<li><h3>Outage first seen <${Time} ms=${context.outage_began_unix_ms} /></h3></li>`}
  ${record.requested_by && html`<li><h3>Requested by ${record.requested_by}</h3>${record.waived.length > 0 && html`<p>Waived checks: ${record.waived.map(enumLabel).join(', ')}</p>`}</li>`}
  ${record.evidence.length > 0 && html`<li><h3>Node verdicts</h3><ul>${record.evidence.map(verdict => html`<${NodeVerdict} verdict=${verdict} />`)}</ul></li>`}
  <li><h3>${record.new_primary ? html`Chosen candidate: <span class="name">${record.new_primary}</span>` : 'No candidate has been chosen'}</h3><${Candidates} considered=${record.considered} /></li>
  <li><h3>Steps</h3>${record.steps.length ? html`<${Steps} steps=${record.steps.filter(step => step !== comparisonOf(record))} />` : html`<p class="quiet">No steps have been recorded.</p>`}</li>
  ${record.left_behind.length > 0 && html`<li><h3>Servers that were not moved to the new primary</h3>
    <ul>${record.left_behind.map(({ address, why }) => html`<li><span class="name">${address}</span> ${withCode(why)}</li>`)}</ul></li>`}
  ${record.state !== 'RECOVERY_STATE_RUNNING' && html`<li class=${tone(record)}><h3>${capitalize(enumLabel(record.state))} after ${formatDuration(record.took_ms)}</h3>
    ${record.state === 'RECOVERY_STATE_SUCCEEDED' && html`<p><strong>Result:</strong> ${withCode(record.reason)}</p>`}
    ${record.unprotected && html`<p class="loss">At the time: ${withCode(record.unprotected)}</p>`}</li>`}
  ${comparisonOf(record) && html`<li><h3>Comparison of <span class="name">${record.old_primary}</span> with the new primary</h3><p>${withCode(comparisonOf(record)?.outcome ?? '')}</p></li>`}
  ${record.acknowledged && html`<li><h3>Acknowledged by ${record.acknowledged.by}</h3><p>${record.acknowledged.comment}</p></li>`}
</ol>`

/** @param {{ id: string }} props */
export function Recovery({ id }) {
  const hasEnded = useRef(false)
  const { value: record, error } = useRead('Recovery', 'GetRecovery', { recovery: id }, {
    every: hasEnded.current ? undefined : 1000,
    on: event => event.recovery === Number(id) || event.kind === 'acknowledged',
  })
  const { value: context } = useRead('Recovery', 'GetRecoveryContext', { recovery: id }, { every: 2000, on: event => event.cluster === record?.cluster })
  if (!record) return html`<${Pending} error=${error} />`
  hasEnded.current = record.state !== 'RECOVERY_STATE_RUNNING'
  const name = nameOf(record)
  return html`
    <a class="crumb" href=${routeTo('cluster', name)}>← ${name}</a>
    <section class="verdict ${tone(record)}"><h1 aria-live="polite">${withCode(describeRecovery(record))}</h1>
      <p>${kindLabel(record)} ${record.id} of ${name}, started <${Time} ms=${record.started_unix_ms} /> (${formatAgo(record.started_unix_ms)})</p></section>
    <${Outcome} record=${record} context=${context} />
    <section><h2>Timeline</h2><${Timeline} record=${record} context=${context} /></section>`
}
