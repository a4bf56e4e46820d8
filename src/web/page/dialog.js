// The dialog through which every change is made: it collects the input, shows a dry run or the reason for a
// refusal, and asks for confirmation.

import { caller, change, Refused as Refusal, requestId, Unreachable } from './api.js'
import { connectionLost } from './live.js'
import { Jobs, PlanView, Refused, unbroken } from './plan.js'
import { html, useEffect, useRef, useState } from './preact.js'
import { ReseedPlan } from './reseed.js'
import { navigate } from './routes.js'
import { store } from './store.js'
import { parseSpan, withCode } from './words.js'

/** @import { Field } from './fields.js' */
/** @import { Operation, Values } from './operations.js' */

const currentOperation = store(/** @type {Operation | undefined} */ (undefined))
const toast = store('')

/** Opens the dialog. @param {Operation} operation */
export const openDialog = operation => currentOperation.set(operation)

/** Shows a short notification. @param {string} text */
export const showToast = text => toast.set(text)

const DEBOUNCE_MS = 250
const RETRY_MS = 3000
const TOAST_MS = 8000

/** An anonymous user's name for the audit log, kept in the browser's local storage. */
const userName = {
  get: () => localStorage.getItem('by') ?? '',
  set: (/** @type {string} */ name) => localStorage.setItem('by', name),
}

/** Returns a message about the first missing or invalid field. @param {Operation} operation @param {Values} values */
function validate(operation, values) {
  for (const field of operation.fields) {
    const value = values[field.name]
    if (field.required && !value) return `${field.label} is required.`
    if (field.kind === 'duration' && value && parseSpan(value) === undefined) return `${field.label} must be a number with a unit, such as 30m, 1h30m or 1d.`
  }
}

/** @param {Operation} operation @param {Values} values @param {object} extra @param {string} [plan] */
const send = ({ call, body }, values, extra, plan) => change(...call, { ...body(values), ...extra }, plan)

/** Returns whether a dry run was refused. @param {{ error?: Error, answer?: any }} preview @returns {boolean} */
const isRefused = ({ error, answer }) =>
  !!error || answer?.plan?.blocked_by.length > 0 || answer?.blocked_by?.length > 0 || (answer?.clusters?.every((/** @type {any} */ one) => one.error) ?? false)

/** Returns whether a failed request may have taken effect. @param {unknown} error */
const isUnknown = error => error instanceof Unreachable || (error instanceof Refusal && error.status === 504)

export function Dialog() {
  const operation = currentOperation.use()
  return html`${operation && html`<${OperationDialog} key=${operation} operation=${operation} />`}<${Toast} />`
}

function Toast() {
  const text = toast.use()
  useEffect(() => {
    const timer = text ? setTimeout(() => toast.set(''), TOAST_MS) : undefined
    return () => clearTimeout(timer)
  }, [text])
  return html`<div class="toast ${text ? 'open' : ''}" role="status">${withCode(text)}</div>`
}

/** @param {{ operation: Operation }} props */
function OperationDialog({ operation }) {
  const frame = useRef(/** @type {HTMLDialogElement | null} */ (null))
  const id = useRef(requestId())
  const [values, setValues] = useState(operation.values)
  const [typedName, setTypedName] = useState(userName.get)
  const signedInAs = caller.use()?.name
  const by = signedInAs || typedName
  const [preview, setPreview] = useState(/** @type {{ answer?: any, plan?: string, error?: Error }} */ ({}))
  // `unknown`: the confirmed request got no response, and only that same request may be sent again.
  const [stage, setStage] = useState(/** @type {'open' | 'sent' | 'unknown'} */ ('open'))
  const [refused, setRefused] = useState(/** @type {Error | undefined} */ (undefined))
  const validationError = validate(operation, values)
  const state = JSON.stringify(values)

  useEffect(() => frame.current?.showModal(), [])

  useEffect(() => {
    setPreview({})
    if (validationError || operation.unchecked) return
    let cancelled = false
    const refresh = () => send(operation, values, { validate_only: true, by }).catch(error => ({ error })).then(now => {
      if (cancelled) return
      setPreview(now)
      // The cause of a refusal may be temporary.
      if (isRefused(now)) timer = setTimeout(refresh, RETRY_MS)
    })
    let timer = setTimeout(refresh, values === operation.values ? 0 : DEBOUNCE_MS)
    return () => {
      cancelled = true
      clearTimeout(timer)
    }
  }, [state, refused])

  const ready = stage !== 'sent' && !validationError && (operation.unchecked || preview.answer) && !isRefused(preview)

  /** @param {Event} event */
  async function confirm(event) {
    event.preventDefault()
    if (!ready) return
    setStage('sent')
    userName.set(typedName)
    try {
      const { answer } = await send(operation, values, { by, ...!operation.unchecked && { request_id: id.current } }, preview.plan)
      frame.current?.close()
      showToast(operation.ended || operation.started ? `Started: ${operation.title}` : `Done: ${answer.effects?.join('; ') || answer.text || operation.title}`)
      operation.ended?.(answer).then(showToast, error => showToast(`The outcome is unknown: ${error.message}`))
      const next = operation.after?.(answer)
      if (next) navigate(next)
    } catch (error) {
      if (error instanceof Unreachable) connectionLost()
      if (!frame.current?.open) showToast(`${isUnknown(error) ? 'The outcome is unknown' : 'Not done'}: ${operation.title}: ${/** @type {Error} */ (error).message}`)
      // A node without a leader cannot tell whether the first attempt has taken effect.
      if (isUnknown(error) || (stage === 'unknown' && error instanceof Refusal && error.status === 503)) return setStage('unknown')
      id.current = requestId()
      setPreview({})
      setRefused(/** @type {Error} */ (error))
      setStage('open')
    }
  }

  const hasChanged = refused instanceof Refusal && refused.reason === 'PLAN_CHANGED'
  return html`<dialog ref=${frame} aria-labelledby="question" onClose=${() => currentOperation.get() === operation && currentOperation.set(undefined)}>
    <form onSubmit=${confirm}>
      <h2 id="question">${unbroken(operation.title)}</h2>
      <p class="quiet">${withCode(operation.about)}</p>
      <fieldset disabled=${stage !== 'open'}>${operation.fields.map((field, index) => html`<${Input} field=${field} value=${values[field.name]} first=${index === 0}
        set=${(/** @type {any} */ value) => setValues(now => ({ ...now, [field.name]: value }))} />`)}</fieldset>
      <div class="answer" aria-live="polite">
        ${stage === 'sent' ? html`<p class="quiet">The request has been sent. Closing this dialog does not stop it.</p>`
          : stage === 'unknown' ? html`<p class="refusal"><strong>The outcome is unknown.</strong> It is safe to retry: this plan is carried out at most once, and no other.</p>`
          : hasChanged ? html`<p class="refusal"><strong>The plan has changed, so nothing was done.</strong> Review the new one.</p>`
          : refused && !preview.error && html`<p class="refusal"><strong>Failed:</strong> ${withCode(refused.message)}</p>`}
        ${validationError ? html`<p class="quiet">${validationError}</p>`
          : isUnknown(preview.error) ? html`<p class="refusal"><strong>The plan could not be loaded.</strong> Nothing was changed. Trying again …</p>`
          : preview.error ? html`<${ErrorMessage} error=${preview.error} />`
          : preview.answer ? html`<${Outcome} answer=${operation.shown?.(preview.answer) ?? preview.answer} />`
          : !operation.unchecked && html`<p class="quiet">Loading preview …</p>`}
      </div>
      <footer>
        ${!signedInAs && html`<label class="by">Your name <input value=${by} placeholder="for the audit log" onInput=${(/** @type {any} */ event) => setTypedName(event.target.value)} /></label>`}
        <button type="button" onClick=${() => frame.current?.close()}>${stage === 'open' ? 'Cancel' : 'Close'}</button>
        <button class=${operation.destructive ? 'danger' : 'main'} disabled=${!ready}>${stage === 'unknown' ? 'Retry' : operation.confirm}</button>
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
    onInput=${(/** @type {any} */ event) => set(event.target.value)} />${field.help && html`<small class="field-help">${withCode(field.help)}</small>`}</label>`
}

/** @param {{ error: Error }} props */
const ErrorMessage = ({ error }) => html`<${Refused} refusal=${{ reason: error instanceof Refusal ? error.reason : '', text: error.message }} />`

/** Shows the dry run of each affected cluster. @param {{ parts: import('./work.js').Part[] }} props */
const Parts = ({ parts }) => html`
  ${!parts.length && html`<p>No matching servers.</p>`}
  ${parts.map(({ name, notes, answer, error }) => html`<section>
    ${parts.length > 1 && html`<h3>${name}</h3>`}
    ${notes.map(text => html`<p>${withCode(text)}</p>`)}
    ${error ? html`<${ErrorMessage} error=${error} />` : answer && html`<${Outcome} answer=${answer} />`}
  </section>`)}`

/** @param {{ answer: any }} props */
function Outcome({ answer }) {
  if (answer.parts) return html`<${Parts} parts=${answer.parts} />`
  if (answer.donors) return html`<${ReseedPlan} plan=${answer} />`
  if (answer.jobs) return html`<${Jobs} operation=${answer} />`
  if (answer.plan || answer.steps) return html`<${PlanView} plan=${answer.plan ?? answer} />`
  const effects = [
    ...answer.effects ?? [],
    ...answer.members ? [`${answer.members.length} servers found: ${answer.members.map((/** @type {any} */ member) => member.address).join(', ')}`] : [],
    ...answer.acknowledged ? [`Acknowledges ${answer.acknowledged.length ? `recovery ${answer.acknowledged.join(', ')}` : 'nothing: no recovery is waiting for acknowledgement'}`] : [],
  ]
  return html`<ul class="effects">${effects.map(text => html`<li>${withCode(text)}</li>`)}</ul>
    ${answer.warnings?.length > 0 && html`<ul class="warnings">${answer.warnings.map((/** @type {string} */ text) => html`<li>${withCode(text)}</li>`)}</ul>`}`
}
