// The live replication tree of a cluster, with selection, drag and drop, and keyboard navigation.

import { draggable } from './drag.js'
import { html, useRef, useState } from './preact.js'
import { scrollToRow, Rows } from './rows.js'
import { formatDuration } from './words.js'

/** @import { Member } from 'api' */
/** @typedef {{ key: string, member: Member, guides: boolean[], level: number, position: number, siblings: number }} Branch */

/** Returns the colour class of each datacenter. Colours are assigned in name order, so that they are stable. @param {Member[]} members */
export function datacenterColours(members) {
  const names = [...new Set(members.map(member => member.datacenter).filter(Boolean))].sort()
  return new Map(names.map((name, index) => [name, `dc${index % 8}`]))
}

/**
 * Lays out members that are in depth-first order. `guides` says, for each level, whether its connector line continues below the row.
 * @param {Member[]} members @returns {Branch[]}
 */
export function branches(members) {
  const parent = (/** @type {Member} */ member) => member.depth ? member.source_server || member.source : ''
  /** @type {Map<string, number>} */
  const sizes = new Map(), counts = new Map()
  for (const member of members) sizes.set(parent(member), (sizes.get(parent(member)) ?? 0) + 1)
  /** @type {boolean[]} */
  const open = []
  return members.map(member => {
    const level = member.depth, position = (counts.get(parent(member)) ?? 0) + 1, siblings = sizes.get(parent(member)) ?? 1
    counts.set(parent(member), position)
    open.length = level
    open[level] = position < siblings
    return { key: member.server, member, guides: open.slice(1), level, position, siblings }
  })
}

/** Returns short notes on what is wrong or unusual about a server; none if it is healthy. @param {Member} member */
export function remarks(member) {
  // Ignore stale probe data, which says nothing about the current state.
  const live = member.live?.fresh ? member.live : undefined, notes = []
  if (member.state === 'MEMBER_STATE_QUARANTINED') notes.push('quarantined')
  if (member.state === 'MEMBER_STATE_CHANGED') notes.push('identity changed')
  if (member.state === 'MEMBER_STATE_REPLACED') notes.push('replaced')
  if (member.fence_unknown) notes.push('fence unconfirmed')
  else if (member.standing_order) notes.push(member.standing_order)
  if (member.status === 'invalid') notes.push('unreachable')
  if (member.status === 'unchecked') notes.push('never reached')
  if (member.status === 'nonreplicating') notes.push('not replicating')
  if (live?.gtid_ahead) notes.push('errant transactions')
  if (member.role === 'ROLE_PRIMARY' && live && !live.writable) notes.push('read-only')
  if (member.role !== 'ROLE_PRIMARY' && live?.writable) notes.push('writable')
  if (member.downtime) notes.push('downtime')
  return notes
}

/** @param {Member} member */
export function lag(member) {
  if (member.role === 'ROLE_PRIMARY' || !member.live) return ''
  return member.live.lag_s === undefined ? '' : formatDuration(member.live.lag_s * 1000).replace('0 ms', '0 s')
}

/** @param {Member} member */
const level = member =>
  member.status === 'invalid' || member.status === 'unchecked' || member.state === 'MEMBER_STATE_QUARANTINED' || member.fence_unknown ? 'bad'
    : member.status !== 'ok' || remarks(member).length ? 'warn' : 'good'

const ROLES = { ROLE_PRIMARY: 'primary', ROLE_REPLICA: 'replica', ROLE_INTERMEDIATE: 'intermediate source', ROLE_DETACHED: 'detached', ROLE_UNSPECIFIED: '' }

/** @param {{ branch: Branch, colour?: string, id: string, active: boolean, selected: boolean }} props */
function Server({ branch, colour, id, active, selected }) {
  const { member, guides } = branch
  const notes = remarks(member)
  const role = ROLES[member.role]
  return html`<div class="row server ${level(member)} ${active ? 'active' : ''} ${member.role === 'ROLE_PRIMARY' ? 'primary' : ''}" id=${id}
      role="treeitem" aria-level=${branch.level + 1} aria-posinset=${branch.position} aria-setsize=${branch.siblings} aria-selected=${selected}
      data-server=${member.server} data-address=${member.address}>
    ${guides.map((continues, at) => html`<i class="guide ${continues ? 'continues' : ''} ${at === guides.length - 1 ? 'elbow' : ''}" aria-hidden="true"></i>`)}
    <i class="dc ${colour ?? ''}" aria-hidden="true"></i>
    <span class="name">${member.address}</span>
    <span class="role">${role}</span>
    <span class="notes">${notes.join(', ')}</span>
    <span class="lag" title="Replication lag">${lag(member)}</span>
    <span class="datacenter">${member.datacenter}</span>
    <span class="version">${member.version.replace(/-.*/, '')}</span>
  </div>`
}

/**
 * @param {{ members: Member[], label: string, open: (member: Member) => void, move: (members: Member[], target: Member) => void,
 *   promote: (member: Member) => void, select: (members: Member[]) => void, selection: Member[] }} props
 */
export function Tree({ members, label, open, move, promote, select, selection }) {
  const frame = useRef(/** @type {HTMLElement | null} */ (null))
  const [active, setActive] = useState('')
  const items = branches(members)
  const colour = datacenterColours(members)
  const at = Math.max(0, items.findIndex(item => item.key === active))
  const list = () => /** @type {HTMLElement | null} */ (frame.current?.querySelector('.rows') ?? null)
  const byKey = (/** @type {string | undefined} */ key) => members.find(member => member.server === key)

  const moveTo = (/** @type {number} */ index) => {
    const next = Math.max(0, Math.min(items.length - 1, index))
    setActive(items[next].key)
    scrollToRow(list(), next)
  }
  const toggle = (/** @type {Member} */ member) =>
    select(selection.includes(member) ? selection.filter(other => other !== member) : [...selection, member])

  /** @param {KeyboardEvent} event */
  const key = event => {
    if (event.ctrlKey || event.metaKey || event.altKey || !items.length) return
    const level = items[at].level
    /** @type {Record<string, () => void>} */
    const keys = {
      ArrowDown: () => moveTo(at + 1),
      ArrowUp: () => moveTo(at - 1),
      Home: () => moveTo(0),
      End: () => moveTo(items.length - 1),
      PageDown: () => moveTo(at + 10),
      PageUp: () => moveTo(at - 10),
      ArrowLeft: () => moveTo(items.findLastIndex((item, index) => index < at && item.level < level)),
      ArrowRight: () => items[at + 1]?.level > level && moveTo(at + 1),
      Enter: () => open(items[at].member),
      ' ': () => toggle(items[at].member),
      Escape: () => select([]),
    }
    if (!keys[event.key]) return
    event.preventDefault()
    keys[event.key]()
  }

  /** @param {MouseEvent} event */
  const click = event => {
    const member = byKey(/** @type {HTMLElement} */ (event.target).closest('[data-server]')?.getAttribute('data-server') ?? undefined)
    if (!member) return
    setActive(member.server)
    if (event.ctrlKey || event.metaKey || event.shiftKey || selection.length) toggle(member)
    else open(member)
  }

  const drag = draggable({
    picked: key => {
      const member = byKey(key)
      if (!member) return []
      return (selection.includes(member) ? selection : [member]).map(each => ({ key: each.server, name: each.address }))
    },
    dropped: (keys, target) => {
      const moved = keys.map(byKey).filter(member => member !== undefined)
      const onto = byKey(target)
      if (target === 'primary') promote(moved[0])
      else if (onto) move(moved, onto)
    },
  })

  return html`<div ref=${frame} class="tree" onKeyDown=${key} onClick=${click} onPointerDown=${drag}>
    <div class="drop" data-server="primary" aria-hidden="true">Drop here to promote to primary</div>
    <${Rows} items=${items} keep=${items[at]?.key} attributes=${{
      role: 'tree', tabIndex: 0, 'aria-label': label, 'aria-multiselectable': 'true', 'aria-activedescendant': items.length ? `server-${items[at].key}` : undefined,
    }} row=${(/** @type {Branch} */ branch) => html`<${Server} branch=${branch} id=${`server-${branch.key}`} colour=${colour.get(branch.member.datacenter)}
      active=${branch.key === active} selected=${selection.includes(branch.member)} />`} />
  </div>`
}
