// Reseeds and rewinds: the dialogs that start and cancel one, its plan, and the card that shows its progress and its result.

import { read } from './api.js'
import { html } from './preact.js'
import { routeTo } from './routes.js'
import { capitalize, formatAgo, formatDuration, nameOf, withCode } from './words.js'

/** @import { Reseed } from 'api' */
/** @import { Field } from './fields.js' */
/** @import { Operation, Values } from './operations.js' */

/** Returns a field for choosing the donor. @param {string} cluster @param {string} server @returns {Field} */
const donorField = (cluster, server) => ({
  name: 'donor', label: 'Copy from', kind: 'choice',
  async options() {
    const { value } = await read('Topology', 'GetCluster', { cluster })
    const donors = value.members.filter(member => member.address !== server && member.state === 'MEMBER_STATE_NORMAL')
    const label = (/** @type {string} */ address) => address === value.primary ? `${address} (primary)` : address
    return [{ value: '', label: 'Best donor' }, ...donors.map(({ address }) => ({ value: address, label: label(address) }))]
  },
})

/** @type {Record<string, (subject: Values) => Operation>} */
export const reseeds = {
  reseed: ({ server, cluster }) => ({
    title: `Reseed ${server}`,
    about: 'Saves the transactions that only this server has, deletes all of its data, and replaces it with a copy of another member.',
    confirm: 'Delete data and reseed',
    destructive: true,
    fields: [
      donorField(cluster, server),
      { name: 'discard_unsaved', label: 'Proceed even if some errant transactions cannot be saved', kind: 'check' },
    ],
    values: { donor: '', discard_unsaved: false },
    call: ['Reseeds', 'StartReseed'],
    body: values => ({ server, cluster, ...values }),
    started: true,
    after: reseed => routeTo('server', nameOf(reseed), reseed.address),
  }),
  rewind: ({ server }) => ({
    title: `Rewind ${server}`,
    about: 'Saves the transactions that only this server has, undoes them, and lets it replicate again without a copy.',
    confirm: 'Undo and rejoin',
    destructive: true,
    fields: [], values: {},
    call: ['Reseeds', 'StartRewind'],
    body: () => ({ server }),
    started: true,
    after: rewind => routeTo('server', nameOf(rewind), rewind.address),
  }),
  reseedCancel: ({ server, id = 0, noun = 'reseed' }) => ({
    title: `Cancel the ${noun} of ${server}`,
    about: noun === 'rewind' ? 'Transactions that are already undone stay undone.'
      : 'If the copy has begun, the server stays out of service until another reseed succeeds.',
    confirm: `Stop the ${noun}`,
    destructive: true,
    fields: [], values: {},
    call: ['Reseeds', 'CancelReseed'],
    body: () => ({ server, reseed: id }),
    started: true,
  }),
}

/** Returns what users call it: a rewind has no donor. @param {Reseed} reseed */
export const nounOf = reseed => reseed.donor ? 'reseed' : 'rewind'

/** @param {number} bytes */
function formatBytes(bytes) {
  const exponent = Math.min(4, Math.floor(Math.log10(Math.max(bytes, 1)) / 3))
  return `${(bytes / 1000 ** exponent).toFixed(exponent ? 1 : 0)} ${['B', 'kB', 'MB', 'GB', 'TB'][exponent]}`
}

/** Shows the plan of a reseed, or the state of one that is about to be cancelled. @param {{ plan: Reseed }} props */
export const ReseedPlan = ({ plan }) => plan.id ? html`<p>${withCode(capitalize(plan.message))}</p>` : html`<div class="plan">
  ${plan.donor && html`<p class="exchange"><span class="name">${plan.donor}</span> <span aria-label="is copied to">→</span> <span class="name">${plan.address}</span></p>`}
  ${plan.warnings.length > 0 && html`<ul class="warnings">${plan.warnings.map(text => html`<li>${withCode(text)}</li>`)}</ul>`}
  <ol class="stages">${plan.steps.map(text => html`<li>${withCode(text)}</li>`)}</ol>
  ${plan.donor && html`<details><summary>Donors (${plan.donors.length} considered)</summary><ul class="candidates">
    ${plan.donors.map(donor => html`<li class=${donor.chosen ? 'chosen' : ''}>
      <span class="name">${donor.address}</span> <span>${donor.chosen && html`<strong>chosen: </strong>`}${withCode(donor.why)}</span>
    </li>`)}
  </ul></details>`}
</div>`

/** @param {{ reseed: Reseed }} props */
const CopyProgress = ({ reseed: { bytes_copied: copied, bytes_total: total } }) => html`<p class="copy-progress">
  ${total ? html`<progress aria-label="Data copied" max=${total} value=${copied} />` : html`<progress aria-label="Data copied" />`}
  ${copied > 0 && html`<span>${formatBytes(copied)}${total > 0 && ` of ${formatBytes(total)}`}</span>`}
</p>`

/** The tone and the heading of the card, by the reseed's status. @type {Record<string, [string, string]>} */
const HEADINGS = {
  running: ['busy', 'Reseeding'], done: ['good', 'Reseeded'], failed: ['bad', 'Failed to reseed'], cancelled: ['warn', 'Cancelled the reseed of'],
}

/** @type {Record<string, string>} */
const REWIND_HEADINGS = { running: 'Rewinding', done: 'Rewound', failed: 'Failed to rewind', cancelled: 'Cancelled the rewind of' }

/** @param {{ reseed: Reseed, cancel?: () => void }} props */
export function ReseedCard({ reseed, cancel }) {
  const running = reseed.status === 'running'
  const [tone, heading] = HEADINGS[reseed.status] ?? ['note', 'Reseed of']
  return html`<article class="card recovery-card ${tone}">
    <div>
      <p><strong>${withCode(reseed.donor ? `${heading} ${reseed.address} from ${reseed.donor}` : `${REWIND_HEADINGS[reseed.status]} ${reseed.address}`)}</strong>${' '}
        <span class="quiet">started ${formatAgo(reseed.started_unix_ms)} by ${reseed.by}</span></p>
      <p>${withCode(capitalize(reseed.message))}</p>
      ${running && reseed.stage === 'copying' && html`<${CopyProgress} reseed=${reseed} />`}
      ${!running && reseed.incomplete && html`<p class="loss">${reseed.donor ? 'The server is half-copied.' : 'The rewind did not finish.'} The server is never promoted and gets no readers.</p>`}
      ${reseed.unsaved && html`<p class="loss">Transactions that could not be saved: <code>${reseed.unsaved}</code></p>`}
      ${reseed.saved.map(file => html`<p class="quiet">Errant transactions saved on node ${file.node}: <code>${file.path}</code></p>`)}
      <details><summary>History</summary><ol class="stages">
        ${reseed.events.map(event => html`<li><span class="quiet">${formatDuration(event.at_ms)}</span> ${withCode(event.text)}</li>`)}
      </ol></details>
    </div>
    ${running && cancel && html`<p class="actions"><button class="destructive" disabled=${reseed.cancel_requested} onClick=${cancel}>
      ${reseed.cancel_requested ? 'Stopping …' : `Cancel ${nounOf(reseed)}`}</button></p>`}
  </article>`
}
