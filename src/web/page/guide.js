// Shows the runbook of a problem code or the advice for a refusal reason, from the Markdown files in
// src/model/guide.

import { html, useEffect, useState } from './preact.js'

export { withCode } from './words.js'

/** @import { VNode } from './preact.js' */

/** @type {Map<string, Promise<string>>} */
const pages = new Map()

/** @param {string} name */
function page(name) {
  const cached = pages.get(name)
  if (cached) return cached
  const pending = fetch(`page/${name}`).then(response => response.ok ? response.text() : Promise.reject(new Error(name)))
  pages.set(name, pending)
  pending.catch(() => pages.delete(name))
  return pending
}

/** Renders bold, italics and code. Links become plain text, because the node does not serve their targets. @param {string} text @returns {(string | VNode)[]} */
function inline(text) {
  return text.replace(/\[([^\]]*)\]\([^)]*\)/g, '$1').split(/(`[^`]+`|\*\*[^*]+\*\*|\*[^*]+\*)/).map(part => {
    if (part.startsWith('`')) return html`<code>${part.slice(1, -1)}</code>`
    if (part.startsWith('**')) return html`<strong>${inline(part.slice(2, -2))}</strong>`
    if (part.length > 2 && part.startsWith('*')) return html`<em>${part.slice(1, -1)}</em>`
    return part
  })
}

/** Renders the subset of Markdown that the runbooks use. @param {string} text */
export function markdown(text) {
  return text.trim().split(/\n\n+/).map(block => {
    if (block.startsWith('```')) return html`<pre>${block.replace(/^```.*\n|\n?```$/g, '')}</pre>`
    if (/^[-*] /.test(block)) return html`<ul>${block.split(/\n(?=[-*] )/).map(item => html`<li>${inline(item.slice(2).replace(/\n\s*/g, ' '))}</li>`)}</ul>`
    return html`<p>${inline(block.replaceAll('\n', ' '))}</p>`
  })
}

/** Returns the section of problems.md for a problem code. @param {string} text @param {string} code */
export const section = (text, code) => text.split(/^##+ /m).find(part => part.split('\n', 1)[0].trim() === code)?.split('\n').slice(1).join('\n')

/** Returns the advice for a refusal reason from the table in refusals.md. @param {string} text @param {string} reason */
export const row = (text, reason) => text.split('\n').find(line => line.startsWith(`| \`${reason}\``))?.split(' | ').at(-1)?.replace(/\s*\|$/, '')

/** @param {{ code: string }} props */
export function Runbook({ code }) {
  const [open, setOpen] = useState(false)
  return html`<details class="runbook" onToggle=${(/** @type {any} */ event) => setOpen(event.target.open)}>
    <summary>What to do</summary>
    ${open && html`<${Text} name="problems.md" find=${section} term=${code} />`}
  </details>`
}

/** @param {{ reason: string }} props */
export const Advice = ({ reason }) => html`<${Text} name="refusals.md" find=${row} term=${reason} quiet />`

/** @param {{ name: string, find: typeof section, term: string, quiet?: boolean }} props */
function Text({ name, find, term, quiet }) {
  const [text, setText] = useState(/** @type {string | undefined} */ (undefined))
  useEffect(() => {
    let cancelled = false
    const show = (/** @type {string} */ found) => void (cancelled || setText(found))
    page(name).then(content => show(find(content, term) ?? (quiet ? '' : `There is no runbook for ${term}.`)), () => show(quiet ? '' : 'The runbook could not be loaded.'))
    return () => void (cancelled = true)
  }, [name, term])
  return text ? html`<div class="guide-text">${markdown(text)}</div>` : null
}
