// Entry point of the web UI: the header, the current view and the keyboard shortcut of the palette.

import { caller, lockedOut } from './api.js'
import { Clusters } from './clusters.js'
import { Banner, Header, TABS } from './header.js'
import { loadViews, views } from './lazy.js'
import { startLive, useLive } from './live.js'
import { html, render, useEffect, useLayoutEffect, useState } from './preact.js'
import { Pending, useRead } from './reads.js'
import { routeTo, useRoute } from './routes.js'
import { SignIn } from './sign-in.js'

/** @import { GroupStatus } from 'api' */
/** @import { Views } from './lazy.js' */

/** @param {string[]} route @param {Views | undefined} loaded @param {{ value?: GroupStatus, error?: Error }} group */
function view([name, ...rest], loaded, group) {
  if (name === '') return html`<${Clusters} group=${group.value} />`
  if (!loaded) return html`<${Pending} />`
  switch (name) {
    case 'cluster': return html`<${loaded.Cluster} key=${rest[0]} name=${rest[0]} />`
    case 'server': return html`<${loaded.Server} key=${rest.join()} cluster=${rest[0]} address=${rest[1]} />`
    case 'plan': return html`<${loaded.FailoverPlan} key=${rest[0]} name=${rest[0]} />`
    case 'recoveries': return html`<${loaded.Recoveries} />`
    case 'recovery': return html`<${loaded.Recovery} key=${rest[0]} id=${rest[0]} />`
    case 'audit': return html`<${loaded.Audit} key=${rest[0]} words=${rest[0]} />`
    case 'policy': return html`<${loaded.Policy} key=${rest[0]} cluster=${rest[0]} />`
    case 'nodes': return html`<${loaded.Nodes} status=${group.value} error=${group.error} />`
    default: return html`<h1>Page not found</h1><p><a href=${routeTo('')}>All clusters</a></p>`
  }
}

/** The navigation tab of each view that has no tab of its own. @type {Record<string, string>} */
const TAB_OF_VIEW = { cluster: '', server: '', plan: '', recovery: 'recoveries' }

/** The text that was typed while the palette was loading. @type {string | undefined} */
let typedAhead

async function openPalette() {
  typedAhead = ''
  const loaded = await loadViews()
  loaded?.openPalette(typedAhead)
  typedAhead = undefined
}

/** @param {KeyboardEvent} event */
function onKey(event) {
  const typing = event.target instanceof HTMLElement && event.target.closest('input, select, textarea, dialog')
  if (typing || event.ctrlKey || event.metaKey || event.key.length > 1) return
  if (typedAhead !== undefined) typedAhead += event.key
  else if (event.key === '/') openPalette()
  else return
  event.preventDefault()
}

function Page() {
  const route = useRoute()
  const { state, failure } = useLive()
  const group = useRead('Nodes', 'Status', { skip_state_hashes: true }, { every: 2000, on: event => event.kind === 'group' })
  // Every view depends on the caller's role.
  caller.use()
  const demand = lockedOut.use(), [isSigningIn, setSigningIn] = useState(false)
  const lazy = views.use()
  const loaded = lazy instanceof Error ? undefined : lazy
  const tab = TAB_OF_VIEW[route[0]] ?? route[0]

  useLayoutEffect(() => void (route[0] && loadViews()), [route[0]])
  useEffect(() => {
    const subject = route[0] === 'recovery' ? `Recovery ${route[1] ?? ''}` : route[2] ?? route[1] ?? TABS[tab]
    document.title = [subject, group.value?.group, 'Quorate'].filter(Boolean).join(' · ')
  }, [route, group.value?.group])

  const header = html`<${Header} tab=${tab} group=${group.value} openPalette=${openPalette} openSignIn=${() => setSigningIn(true)} />`
  if (demand || isSigningIn) return html`${header}<main><${SignIn} demand=${demand} close=${() => setSigningIn(false)} /></main>`
  return html`
    ${header}
    <${Banner} loadError=${lazy instanceof Error ? lazy : undefined} />
    <main class=${state === 'lost' || failure ? 'stale' : ''}>${view(route, loaded, group)}</main>
    ${loaded && html`<${loaded.Dialog} /><${loaded.Palette} />`}`
}

addEventListener('keydown', onKey)
render(html`<${Page} />`, /** @type {HTMLElement} */ (document.getElementById('page')))
startLive()
