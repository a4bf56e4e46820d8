// The live replication tree of a cluster, with selection, drag and drop, and keyboard navigation.

import { draggable } from './drag.js'
import { html, useRef, useState } from './preact.js'
import { reveal, Rows } from './rows.js'
import { span } from './words.js'

/** @import { Member } from 'api' */
/** @typedef {{ key: string, member: Member, guides: boolean[], level: number, position: number, siblings: number }} Branch */

/** Returns the colour class of each datacenter. Colours are assigned in name order, so that they are stable. @param {Member[]} members */
export function colours(members) {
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
  const sizes = new Map(), seen = new Map()
  for (const member of members) sizes.set(parent(member), (sizes.get(parent(member)) ?? 0) + 1)
  /** @type {boolean[]} */
  const open = []
  return members.map(member => {
    const level = member.depth, position = (seen.get(parent(member)) ?? 0) + 1, siblings = sizes.get(parent(member)) ?? 1
    seen.set(parent(member), position)
    open.length = level
    open[level] = position < siblings
    return { key: member.server, member, guides: open.slice(1), level, position, siblings }
  })
}

/** Returns short notes on what is wrong or unusual about a server; none if it is healthy. @param {Member} member */
export function remarks(member) {
  // Ignore stale probe data, which says nothing about the current state.
  const live = member.live?.fresh ? member.live : undefined, said = []
  if (member.state === 'MEMBER_STATE_QUARANTINED') said.push('quarantined')
  if (member.state === 'MEMBER_STATE_CHANGED') said.push('identity changed')
  if (member.state === 'MEMBER_STATE_REPLACED') said.push('replaced')
  if (member.fence_unknown) said.push('fence unconfirmed')
  else if (member.standing_order) said.push(member.standing_order)
  if (member.status === 'invalid') said.push('unreachable')
  if (member.status === 'unchecked') said.push('never reached')
  if (member.status === 'nonreplicating') said.push('not replicating')
  if (live?.gtid_ahead) said.push('errant transactions')
  if (member.role === 'ROLE_PRIMARY' && live && !live.writable) said.push('read-only')
  if (member.role !== 'ROLE_PRIMARY' && live?.writable) said.push('writable')
  if (member.downtime) said.push('downtime')
  return said
}

/** @param {Member} member */
export function lag(member) {
  if (member.role === 'ROLE_PRIMARY' || !member.live) return ''
  return member.live.lag_s === undefined ? '' : span(member.live.lag_s * 1000).replace('0 ms', '0 s')
}

/** @param {Member} member */
const level = member =>
  member.status === 'invalid' || member.status === 'unchecked' || member.state === 'MEMBER_STATE_QUARANTINED' || member.fence_unknown ? 'bad'
    : member.status !== 'ok' || remarks(member).length ? 'look' : 'good'

const ROLES = { ROLE_PRIMARY: 'primary', ROLE_REPLICA: 'replica', ROLE_INTERMEDIATE: 'intermediate source', ROLE_DETACHED: 'detached', ROLE_UNSPECIFIED: '' }

/** @param {{ branch: Branch, colour?: string, id: string, active: boolean, selected: boolean }} props */
function Server({ branch, colour, id, active, selected }) {
  const { member, guides } = branch
  const said = remarks(member)
  const role = ROLES[member.role]
  return html`<div class="row server ${level(member)} ${active ? 'active' : ''} ${member.role === 'ROLE_PRIMARY' ? 'primary' : ''}" id=${id}
      role="treeitem" aria-level=${branch.level + 1} aria-posinset=${branch.position} aria-setsize=${branch.siblings} aria-selected=${selected}
      data-server=${member.server} data-address=${member.address}>
    ${guides.map((goes, at) => html`<i class="guide ${goes ? 'goes' : ''} ${at === guides.length - 1 ? 'elbow' : ''}" aria-hidden="true"></i>`)}
    <i class="dc ${colour ?? ''}" aria-hidden="true"></i>
    <span class="name">${member.address}</span>
    <span class="role">${role}</span>
    <span class="said">${said.join(', ')}</span>
    <span class="lag" title="Replication lag">${lag(member)}</span>
    <span class="where">${member.datacenter}</span>
    <span class="version">${member.version.replace(/-.*/, '')}</span>
  </div>`
}

/**
 * @param {{ members: Member[], label: string, open: (member: Member) => void, move: (members: Member[], target: Member) => void,
 *   promote: (member: Member) => void, choose: (members: Member[]) => void, chosen: Member[] }} props
 */
export function Tree({ members, label, open, move, promote, choose, chosen }) {
  const frame = useRef(/** @type {HTMLElement | null} */ (null))
  const [active, setActive] = useState('')
  const items = branches(members)
  const colour = colours(members)
  const at = Math.max(0, items.findIndex(item => item.key === active))
  const list = () => /** @type {HTMLElement | null} */ (frame.current?.querySelector('.rows') ?? null)
  const byKey = (/** @type {string | undefined} */ key) => members.find(member => member.server === key)

  const walk = (/** @type {number} */ index) => {
    const next = Math.max(0, Math.min(items.length - 1, index))
    setActive(items[next].key)
    reveal(list(), next)
  }
  const toggle = (/** @type {Member} */ member) =>
    choose(chosen.includes(member) ? chosen.filter(other => other !== member) : [...chosen, member])

  /** @param {KeyboardEvent} event */
  const key = event => {
    if (event.ctrlKey || event.metaKey || event.altKey || !items.length) return
    const level = items[at].level
    /** @type {Record<string, () => void>} */
    const keys = {
      ArrowDown: () => walk(at + 1),
      ArrowUp: () => walk(at - 1),
      Home: () => walk(0),
      End: () => walk(items.length - 1),
      PageDown: () => walk(at + 10),
      PageUp: () => walk(at - 10),
      ArrowLeft: () => walk(items.findLastIndex((item, index) => index < at && item.level < level)),
      ArrowRight: () => items[at + 1]?.level > level && walk(at + 1),
      Enter: () => open(items[at].member),
      ' ': () => toggle(items[at].member),
      Escape: () => choose([]),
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
    if (event.ctrlKey || event.metaKey || event.shiftKey || chosen.length) toggle(member)
    else open(member)
  }

  const drag = draggable({
    picked: key => {
      const member = byKey(key)
      if (!member) return []
      return (chosen.includes(member) ? chosen : [member]).map(each => ({ key: each.server, name: each.address }))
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
      active=${branch.key === active} selected=${chosen.includes(branch.member)} />`} />
  </div>`
}
