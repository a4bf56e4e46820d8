// The header of every view, and the banner below it that warns of data that is not live.

import { caller as currentCaller, isAdmin, lockedOut, refreshCaller, signOut } from './api.js'
import { connectionLost, live, useLive } from './live.js'
import { html, useEffect, useState } from './preact.js'
import { routeTo } from './routes.js'
import { formatDuration, withCode } from './words.js'

/** @import { GroupStatus } from 'api' */

/** @type {Record<string, string>} */
export const TABS = { '': 'Clusters', recoveries: 'Recoveries', audit: 'Audit log', policy: 'Policy', nodes: 'Nodes' }

const CALLER_RETRY_MS = 2000

/** Returns the class and the label of the connection indicator. */
function indicator() {
  if (lockedOut.get()) return ['connecting', 'not signed in']
  if (live.state === 'lost') return ['lost', 'disconnected']
  if (live.failure || live.stale) return ['outdated', 'out of date']
  return live.state === 'live' && !live.behind ? ['live', 'live'] : ['connecting', 'updating']
}

/** Shows the name and the role with which the node accepts this browser's requests. @param {{ openSignIn: () => void }} props */
function Caller({ openSignIn }) {
  const { state } = useLive()
  const caller = currentCaller.use()
  const [failures, setFailures] = useState(0)
  // The roles may have changed while the connection was closed.
  useEffect(() => {
    if (state === 'lost') return
    /** @type {number | undefined} */
    let timer
    refreshCaller().catch(error => error.status !== 401 && (timer = setTimeout(() => setFailures(failures + 1), CALLER_RETRY_MS)))
    return () => clearTimeout(timer)
  }, [state, failures])
  if (!caller) return null
  const role = caller.role === 'viewer' && caller.operator_of.length ? `operator of ${caller.operator_of.join(', ')}` : caller.role
  const name = caller.name || 'Not signed in'
  return html`<span class="caller" title=${`${name}, ${role}`}><span>${name}</span> <span class="caller-role">${role}</span></span>
    ${caller.can_log_in && !isAdmin() && html`<button onClick=${openSignIn}>Sign in</button>`}
    ${caller.can_log_out && html`<button onClick=${() => signOut().then(() => location.reload(), connectionLost)}>Sign out</button>`}`
}

/** @param {{ tab: string, group?: GroupStatus, openPalette: () => void, openSignIn: () => void }} props */
export function Header({ tab, group, openPalette, openSignIn }) {
  useLive()
  const [state, label] = indicator()
  return html`<header class="top">
    <a class="brand" href=${routeTo('')}>Quorate</a>
    ${group?.group && html`<span class="group-name" title="Group"><span class="sr-only">Group </span>${group.group}</span>`}
    <nav aria-label="Main">${Object.entries(TABS).map(([name, text]) => html`<a href=${routeTo(name)} aria-current=${name === tab ? 'page' : undefined}>${text}</a>`)}</nav>
    <span class="state ${state}" title="Connection to this node">${label}</span>
    <button class="open-palette" onClick=${openPalette}>Find <kbd>/</kbd></button>
    <${Caller} openSignIn=${openSignIn} />
  </header>`
}

/** Warns that the displayed data may be out of date. @param {{ loadError?: Error }} props */
export function Banner({ loadError }) {
  const { state, since, stale, failure } = useLive()
  const [, tick] = useState(0)
  const lost = state === 'lost'
  useEffect(() => {
    const timer = lost ? setInterval(() => tick(count => count + 1), 1000) : undefined
    return () => clearInterval(timer)
  }, [lost])
  const message = () => {
    if (lost) return html`<strong>No connection to this node for ${formatDuration(Math.max(1000, Date.now() - since))}.</strong> The data shown may be out of date. Reconnecting … You can also open the web UI of another node.`
    if (loadError) return html`<strong>${loadError.message}</strong> <button onClick=${() => location.reload()}>Reload</button>`
    if (stale) return html`<strong>This node sees no leader.</strong> Its local state may be out of date. Another node may know more; if none has a leader, automatic recovery is unavailable. <a href=${routeTo('nodes')}>View nodes</a>`
    if (failure) return html`<strong>The data shown is out of date.</strong> It could not be refreshed: ${withCode(failure.message)}`
  }
  const text = message()
  return html`<div role="alert">${text && html`<p class="banner bad">${text}</p>`}</div>`
}
