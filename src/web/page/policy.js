// The policy view: the settings shared by all nodes, their meaning, their defaults and their change history.

import { isAdmin } from './api.js'
import { openDialog } from './dialog.js'
import { EventList } from './events.js'
import { operations } from './operations.js'
import { DESCRIPTIONS } from './policy-keys.js'
import { html, useState } from './preact.js'
import { Pending, useRead } from './reads.js'
import { routeTo } from './routes.js'
import { formatDuration, pluralize, withCode } from './words.js'

/** @import { Setting } from 'api' */

/** Shows a value, and a long duration also in a larger unit. @param {{ name: string, json: string }} props */
const Value = ({ name, json }) => html`<code>${json}</code>${name.endsWith('_ms') && Number(json) >= 1000 && html` <span class="quiet unbroken">(${formatDuration(Number(json))})</span>`}`

/** @param {{ setting: Setting, cluster?: string, ofGroup?: string }} props `ofGroup` is the group's value, if the cluster overrides it. */
function SettingRow({ setting: { key, value, default_value: defaultValue }, cluster, ofGroup }) {
  const description = DESCRIPTIONS[key] ?? '', isOverridden = ofGroup !== undefined
  return html`<li class="setting ${value === defaultValue && !isOverridden ? '' : 'changed'}">
    <div><strong class="name">${key}</strong><p class="quiet">${withCode(description)}</p></div>
    <div><${Value} name=${key} json=${value} />
      ${isOverridden ? html`<p class="quiet">Overrides the group's <${Value} name=${key} json=${ofGroup} /></p>`
        : value !== defaultValue && html`<p class="quiet">Default: <${Value} name=${key} json=${defaultValue} /></p>`}</div>
    ${isAdmin() && html`<button aria-label=${`Change ${key}`} onClick=${() => openDialog(operations.policy({ cluster, key, value, description, isOverridden }))}>Change</button>`}
  </li>`
}

/** @param {{ cluster?: string }} props Without a cluster, the group's policy is shown. */
export function Policy({ cluster }) {
  const [search, setSearch] = useState('')
  const [changed, setChanged] = useState(false)
  const { value: read, error } = useRead('Policy', cluster ? 'GetClusterPolicy' : 'GetPolicy', cluster ? { cluster } : {}, { on: event => event.kind === 'policy' })
  const { value: history } = useRead('Events', 'ListEvents', { newest: true, limit: 50, 'filter.kinds': 'policy' }, { on: event => event.kind === 'policy' })
  const value = read && ('group_values' in read ? read.policy : read)
  if (!read || !value) return html`<${Pending} error=${error} />`
  const overrides = new Map('group_values' in read ? read.group_values.map(({ key, value }) => [key, value]) : [])
  const words = search.toLowerCase().split(/\s+/).filter(Boolean)
  const shown = value.settings.filter(setting => !changed || setting.value !== setting.default_value || overrides.has(setting.key))
    .filter(({ key }) => words.every(word => `${key} ${DESCRIPTIONS[key] ?? ''}`.toLowerCase().includes(word)))
    .sort((a, b) => Number(overrides.has(b.key)) - Number(overrides.has(a.key)))
  return html`
    ${cluster && html`<a class="crumb" href=${routeTo('cluster', cluster)}>← ${cluster}</a>`}
    <header class="title"><h1>Policy${cluster && ` of ${cluster}`}</h1>
      <p class="quiet">${cluster ? `The cluster overrides ${pluralize(overrides.size, 'setting')} of the group.` : 'These settings apply to every cluster that does not override them.'} Version ${value.version}.</p></header>
    <div class="tools">
      <input type="search" class="filter" placeholder="Filter by key or description" aria-label="Filter the settings" value=${search} onInput=${(/** @type {any} */ event) => setSearch(event.target.value)} />
      <label class="check"><input type="checkbox" checked=${changed} onChange=${(/** @type {any} */ event) => setChanged(event.target.checked)} /> Only non-default values</label>
    </div>
    <ul class="sheet">
      ${shown.map(setting => html`<${SettingRow} key=${setting.key} setting=${setting} cluster=${cluster} ofGroup=${overrides.get(setting.key)} />`)}
      ${!shown.length && html`<li class="empty">No setting matches.</li>`}
    </ul>
    <section><h2>Change history</h2><${EventList} events=${(history?.events ?? []).toReversed()} /></section>`
}
