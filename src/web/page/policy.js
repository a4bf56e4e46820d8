// The policy view: the settings shared by all nodes, their defaults and their change history.

import { openDialog } from './dialog.js'
import { EventList } from './events.js'
import { operations } from './operations.js'
import { html, useState } from './preact.js'
import { useRead } from './reads.js'

export function Policy() {
  const [search, setSearch] = useState('')
  const [changed, setChanged] = useState(false)
  const { value, error } = useRead('Policy', 'GetPolicy', {}, { on: event => event.kind === 'policy' })
  const { value: history } = useRead('Events', 'ListEvents', { newest: true, limit: 50, 'filter.kinds': 'policy' }, { on: event => event.kind === 'policy' })
  if (!value) return html`<p class="quiet">${error?.message ?? 'Loading …'}</p>`
  const shown = value.settings.filter(setting => setting.key.includes(search.toLowerCase().replaceAll(' ', '_')) && (!changed || setting.value !== setting.default_value))
  return html`
    <header class="title"><h1>Policy</h1><p class="quiet">These settings apply to all nodes. Version ${value.version}.</p></header>
    <div class="tools">
      <input type="search" class="filter" placeholder="Filter" aria-label="Filter the settings" value=${search} onInput=${(/** @type {any} */ event) => setSearch(event.target.value)} />
      <label class="check"><input type="checkbox" checked=${changed} onChange=${(/** @type {any} */ event) => setChanged(event.target.checked)} /> Only non-default values</label>
    </div>
    <table class="settings">
      <thead><tr><th>Setting</th><th>Value</th><th>Default</th><th><span class="sr-only">Change</span></th></tr></thead>
      <tbody>${shown.map(setting => html`<tr key=${setting.key} class=${setting.value === setting.default_value ? '' : 'changed'}>
        <td class="name">${setting.key}</td><td><code>${setting.value}</code></td><td><code>${setting.default_value}</code></td>
        <td><button aria-label=${`Change ${setting.key}`} onClick=${() => openDialog(operations.policy({ version: value.version, settings: [setting] }))}>Change</button></td>
      </tr>`)}</tbody>
    </table>
    <section><h2>Change history</h2><${EventList} events=${(history?.events ?? []).toReversed()} /></section>`
}
