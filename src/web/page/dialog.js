// Every change goes this way: the question, what would come of it or why it is refused, and one confirmation.

import { change, Refused as Refusal, requestId, Unreachable } from './api.js'
import { lost } from './live.js'
import { Jobs, PlanView, Refused } from './plan.js'
import { html, useEffect, useRef, useState } from './preact.js'
import { go } from './routes.js'
import { store } from './store.js'
import { parseSpan } from './words.js'

/** @import { Field } from './fields.js' */
/** @import { Operation, Values, Way } from './operations.js' */

const asked = store(/** @type {Operation | undefined} */ (undefined))
const said = store('')

/** Opens the dialog. @param {Operation} operation */
export const ask = operation => asked.set(operation)

/** Tells something that needs no answer. @param {string} text */
export const tell = text => said.set(text)

const TYPING_MS = 250
const AGAIN_MS = 3000
const TOLD_MS = 8000

/** Who asks, for the audit trail: remembered by this browser. */
const signature = {
  get: () => localStorage.getItem('by') ?? '',
  set: (/** @type {string} */ name) => localStorage.setItem('by', name),
}

/** @param {Operation} operation @param {Values} values What is missing or makes no sense, in words. */
function missing(operation, values) {
  for (const field of operation.fields) {
    const value = values[field.name]
    if (field.needed && !value) return `${field.label}: needed`
    if (field.kind === 'span' && value && parseSpan(value) === undefined) return `${field.label}: a number and a unit, such as 30m, 2h or 1d`
  }
}

/** What would come of it; nothing is changed. @param {Operation} operation @param {Values} values @param {string} by */
async function look(operation, values, by) {
  return operation.look ? operation.look(values, by) : send(operation, values, { validate_only: true, by })
}

/** Has it done. @param {Operation} operation @param {Values} values @param {Way} way */
async function carry(operation, values, way) {
  const named = operation.unchecked ? {} : { request_id: way.id }
  return operation.carry ? operation.carry(values, way) : send(operation, values, { ...named, by: way.by })
}

/** @param {Operation} operation @param {Values} values @param {object} more */
function send({ call, body }, values, more) {
  if (!call) throw new Error('a question that asks for nothing')
  return change(...call, { ...body?.(values), ...more })
}

/** @param {{ error?: Error, answer?: any }} tried @returns {boolean} */
const refuses = ({ error, answer }) =>
  !!error || answer?.plan?.blocked_by.length > 0 || answer?.blocked_by?.length > 0 || (answer?.parts?.every(refuses) ?? false)

/** Whether nobody knows what became of a call. @param {unknown} error */
const isUnknown = error => error instanceof Unreachable || (error instanceof Refusal && error.status === 504)

export function Dialog() {
  const operation = asked.use()
  return html`${operation && html`<${Question} key=${operation} operation=${operation} />`}<${Told} />`
}

function Told() {
  const text = said.use()
  useEffect(() => {
    const timer = text ? setTimeout(() => said.set(''), TOLD_MS) : undefined
    return () => clearTimeout(timer)
  }, [text])
  return html`<div class="told ${text ? 'open' : ''}" role="status">${text}</div>`
}

/** @param {{ operation: Operation }} props */
function Question({ operation }) {
  const frame = useRef(/** @type {HTMLDialogElement | null} */ (null))
  const id = useRef(requestId())
  const [values, setValues] = useState(operation.values)
  const [by, setBy] = useState(signature.get)
  const [tried, setTried] = useState(/** @type {{ answer?: any, error?: Error }} */ ({}))
  const [doing, say] = useState('')
  const [refused, setRefused] = useState(/** @type {Error | undefined} */ (undefined))
  const lacks = missing(operation, values)
  const state = JSON.stringify(values)

  useEffect(() => frame.current?.showModal(), [])

  useEffect(() => {
    setTried({})
    if (lacks || operation.unchecked) return
    let over = false
    const ask = () => look(operation, values, by).then(answer => ({ answer }), error => ({ error })).then(now => {
      if (over) return
      setTried(now)
      // What stands in the way may pass.
      if (refuses(now)) timer = setTimeout(ask, AGAIN_MS)
    })
    let timer = setTimeout(ask, values === operation.values ? 0 : TYPING_MS)
    return () => {
      over = true
      clearTimeout(timer)
    }
  }, [state, refused])

  const ready = !doing && !lacks && (operation.unchecked || tried.answer) && !refuses(tried)
  const unknown = isUnknown(tried.error)

  /** @param {Event} event */
  async function confirm(event) {
    event.preventDefault()
    if (!ready && !unknown) return
    say('Asking for it …')
    signature.set(by)
    try {
      const answer = await carry(operation, values, { id: id.current, by, say })
      frame.current?.close()
      tell(operation.ended ? `Begun: ${operation.title}` : `Done: ${answer.effects?.join('; ') || answer.text || operation.title}`)
      operation.ended?.(answer).then(tell, error => tell(`Nobody knows what became of it: ${error.message}`))
      const next = operation.after?.(answer)
      if (next) go(next)
    } catch (error) {
      if (error instanceof Unreachable) lost()
      // Only what may have happened is asked for again under the same name. What was refused is looked at anew: it may pass.
      if (isUnknown(error)) setTried({ error: /** @type {Error} */ (error) })
      else {
        id.current = requestId()
        setRefused(/** @type {Error} */ (error))
      }
      say('')
    }
  }

  return html`<dialog ref=${frame} aria-labelledby="question" onClose=${() => asked.set(undefined)}>
    <form onSubmit=${confirm}>
      <h2 id="question">${operation.title}</h2>
      <p class="quiet">${operation.about}</p>
      ${operation.fields.map((field, index) => html`<${Input} field=${field} value=${values[field.name]} first=${index === 0}
        set=${(/** @type {any} */ value) => setValues(now => ({ ...now, [field.name]: value }))} />`)}
      <div class="answer" aria-live="polite">
        ${refused && !doing && !tried.error && html`<p class="refusal"><strong>Not done:</strong> ${refused.message}</p>`}
        ${lacks || doing ? html`<p class="quiet">${lacks || doing}</p>`
          : unknown ? html`<p class="refusal"><strong>Nobody knows whether it was done.</strong> Asking again is safe: it is not done twice.</p>`
          : tried.error ? html`<${Why} error=${tried.error} />`
          : tried.answer ? html`<${Outcome} answer=${tried.answer} />`
          : !operation.unchecked && html`<p class="quiet">Looking what would happen …</p>`}
      </div>
      <footer>
        <label class="by">You are <input value=${by} placeholder="name, for the audit trail" onInput=${(/** @type {any} */ event) => setBy(event.target.value)} /></label>
        <button type="button" onClick=${() => frame.current?.close()}>Leave it</button>
        <button class=${operation.grave ? 'grave' : 'main'} disabled=${!ready && !unknown}>${unknown ? 'Ask again' : operation.confirm}</button>
      </footer>
    </form>
  </dialog>`
}

/** @param {{ field: Field, value: any, set: (value: any) => void, first: boolean }} props */
function Input({ field, value, set, first }) {
  const [options, setOptions] = useState(/** @type {{ value: string, label: string }[]} */ (value ? [{ value, label: value }] : []))
  useEffect(() => {
    field.options?.().then(setOptions, () => {})
  }, [])
  if (field.kind === 'check') {
    return html`<label class="check"><input type="checkbox" checked=${!!value} onChange=${(/** @type {any} */ event) => set(event.target.checked)} /> ${field.label}</label>`
  }
  if (field.kind === 'choice') {
    return html`<label>${field.label}<select autofocus=${first} value=${value} onChange=${(/** @type {any} */ event) => set(event.target.value)}>
      ${options.map(option => html`<option value=${option.value}>${option.label}</option>`)}
    </select></label>`
  }
  return html`<label>${field.label}<input autofocus=${first} value=${value} placeholder=${field.hint ?? ''} autocomplete="off" spellcheck=${false}
    onInput=${(/** @type {any} */ event) => set(event.target.value)} /></label>`
}

/** @param {{ error: Error }} props */
const Why = ({ error }) => html`<${Refused} refusal=${{ reason: error instanceof Refusal ? error.reason : '', text: error.message }} />`

/** What would become of each cluster. @param {{ parts: import('./work.js').Part[] }} props */
const Parts = ({ parts }) => html`
  ${!parts.length && html`<p>No server is known to stand there.</p>`}
  ${parts.map(({ name, told, answer, error }) => html`<section>
    ${parts.length > 1 && html`<h3>${name}</h3>`}
    ${told.map(text => html`<p>${text}</p>`)}
    ${error ? html`<${Why} error=${error} />` : answer && html`<${Outcome} answer=${answer} />`}
  </section>`)}`

/** @param {{ answer: any }} props */
function Outcome({ answer }) {
  if (answer.parts) return html`<${Parts} parts=${answer.parts} />`
  if (answer.jobs) return html`<${Jobs} operation=${answer} />`
  if (answer.plan || answer.steps) return html`<${PlanView} plan=${answer.plan ?? answer} />`
  const said = [
    ...answer.effects ?? [],
    ...answer.members ? [`${answer.members.length} servers found: ${answer.members.map((/** @type {any} */ member) => member.address).join(', ')}`] : [],
    ...answer.acknowledged ? [`Acknowledges ${answer.acknowledged.length ? `recovery ${answer.acknowledged.join(', ')}` : 'nothing: there is none'}`] : [],
  ]
  return html`<ul class="effects">${said.map(text => html`<li>${text}</li>`)}</ul>
    ${answer.warnings?.length > 0 && html`<ul class="warnings">${answer.warnings.map((/** @type {string} */ text) => html`<li>${text}</li>`)}</ul>`}`
}
