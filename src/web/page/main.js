// Entry point of the web UI: the navigation bar, the connection banner and the current view.

import { Audit } from './audit.js'
import { Cluster } from './cluster.js'
import { Clusters, prefetchClusters } from './clusters.js'
import { Dialog } from './dialog.js'
import { startLive, useLive } from './live.js'
import { Nodes } from './nodes.js'
import { FailoverPlan } from './failover-plan.js'
import { openPalette, Palette } from './palette.js'
import { Policy } from './policy.js'
import { html, render, useEffect, useState } from './preact.js'
import { Recoveries, Recovery } from './recovery.js'
import { routeTo, useRoute } from './routes.js'
import { Server } from './server.js'
import { formatDuration } from './words.js'

/** @param {string[]} route */
function view([name, ...rest]) {
  switch (name) {
    case '': return html`<${Clusters} />`
    case 'cluster': return html`<${Cluster} key=${rest[0]} name=${rest[0]} />`
    case 'server': return html`<${Server} key=${rest.join()} cluster=${rest[0]} address=${rest[1]} />`
    case 'plan': return html`<${FailoverPlan} key=${rest[0]} name=${rest[0]} />`
    case 'recoveries': return html`<${Recoveries} />`
    case 'recovery': return html`<${Recovery} key=${rest[0]} id=${rest[0]} />`
    case 'audit': return html`<${Audit} key=${rest[0]} words=${rest[0]} />`
    case 'policy': return html`<${Policy} />`
    case 'nodes': return html`<${Nodes} />`
    default: return html`<h1>Page not found</h1><p><a href=${routeTo('')}>All clusters</a></p>`
  }
}

const TABS = { '': 'Clusters', recoveries: 'Recoveries', audit: 'Audit log', policy: 'Policy', nodes: 'Nodes' }

/** The navigation tab of each view that has no tab of its own. @type {Record<string, string>} */
const TAB_OF_VIEW = { cluster: '', server: '', plan: '', recovery: 'recoveries' }

/** Warns that the displayed data may be out of date. */
function Connection() {
  const live = useLive()
  const [, tick] = useState(0)
  const lost = live.state === 'lost'
  useEffect(() => {
    const timer = lost ? setInterval(() => tick(count => count + 1), 1000) : undefined
    return () => clearInterval(timer)
  }, [lost])
  return html`<div role="alert">
    ${lost && html`<p class="banner bad"><strong>No connection to this node for ${formatDuration(Math.max(1000, Date.now() - live.since))}.</strong> The data shown may be out of date. Reconnecting … You can also open the web UI of another node.</p>`}
    ${!lost && live.stale && html`<p class="banner bad"><strong>The group has no leader, so automatic recovery is unavailable.</strong> Showing this node's local state. <a href=${routeTo('nodes')}>View nodes</a></p>`}
  </div>`
}

function Page() {
  const route = useRoute()
  const { state } = useLive()
  const tab = TAB_OF_VIEW[route[0]] ?? route[0]

  useEffect(() => {
    /** @param {KeyboardEvent} event */
    const key = event => {
      const typing = event.target instanceof HTMLElement && event.target.closest('input, select, textarea, dialog')
      if (event.key !== '/' || typing || event.ctrlKey || event.metaKey) return
      event.preventDefault()
      openPalette()
    }
    addEventListener('keydown', key)
    return () => removeEventListener('keydown', key)
  }, [])

  useEffect(() => {
    document.title = `${route[1] ?? TABS[/** @type {keyof typeof TABS} */ (tab)] ?? ''} · Quorate`
  }, [route])

  return html`
    <header class="top">
      <nav aria-label="Main">${Object.entries(TABS).map(([name, label]) => html`<a href=${routeTo(name)} aria-current=${name === tab ? 'page' : undefined}>${label}</a>`)}</nav>
      <span class="state ${state}" title="Connection to this node">${state === 'live' ? 'live' : state === 'lost' ? 'disconnected' : '…'}</span>
      <button class="open-palette" onClick=${() => openPalette()}>Command <kbd>/</kbd></button>
    </header>
    <${Connection} />
    <main class=${state === 'lost' ? 'stale' : ''}>${view(route)}</main>
    <${Dialog} /><${Palette} />`
}

/** How long the first render waits for the overview's data before it shows a loading message. */
const PREFETCH_WAIT_MS = 100

function show() {
  render(html`<${Page} />`, /** @type {HTMLElement} */ (document.getElementById('page')))
  startLive()
}

if (/^#?\/?$/.test(location.hash)) Promise.race([prefetchClusters(), new Promise(resolve => setTimeout(resolve, PREFETCH_WAIT_MS))]).then(show)
else show()
