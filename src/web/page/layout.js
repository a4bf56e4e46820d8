// Arranges the servers of a cluster as a tree, and computes their positions in the graph. Nothing here uses the DOM.

import { healthOf, linkOf } from './health.js'

/** @import { Cluster, Member } from 'api' */
/** @import { Health, Link } from './health.js' */
/**
 * @typedef {{ key: string, member: Member, health: Health, link?: Link, source?: Branch, replicas: Branch[], level: number, position: number, siblings: number }} Branch
 *   A server in the tree. A root has neither `link` nor `source`. `position` counts from 1 among its `siblings`.
 * @typedef {{ x: number, y: number }} Point
 * @typedef {{ name: string, top: number, height: number, branches: Branch[] }} Lane The horizontal band of one datacenter.
 * @typedef {{ lanes: Lane[], positions: Map<Branch, Point>, cardWidth: number, width: number, height: number }} Layout
 */

// All sizes are in pixels.
export const CARD_HEIGHT = 94
/** The length of the straight end of an edge, which carries its label. */
export const LABEL_WIDTH = 124
const COLUMN_GAP = LABEL_WIDTH + 64
const ROW_GAP = 12
const PADDING = 16
const LANE_HEADING = 38
const LANE_GAP = 8
/** The width of one character of a server's name, and of everything else on that line of its card. */
const CHARACTER_WIDTH = 8.2, NAME_MARGIN = 56
const MIN_CARD_WIDTH = 236, MAX_CARD_WIDTH = 620

/**
 * Returns the tree of a cluster, in the depth-first order in which the API lists its members.
 * @param {Pick<Cluster, 'members' | 'durability'>} cluster @returns {Branch[]}
 */
export function branchesOf({ members, durability }) {
  /** @type {Branch[]} */
  const roots = []
  /** The previous branch and its ancestors, by level. @type {Branch[]} */
  const path = []
  const branches = members.map(member => {
    const level = Math.min(member.depth, path.length), source = level ? path[level - 1] : undefined
    const siblings = source?.replicas ?? roots
    /** @type {Branch} */
    const branch = {
      key: member.server, member, health: healthOf(member), link: source && linkOf(member, source.member, durability),
      source, replicas: [], level, position: siblings.length + 1, siblings: 0,
    }
    siblings.push(branch)
    path.splice(level, Infinity, branch)
    return branch
  })
  for (const branch of branches) branch.siblings = (branch.source?.replicas ?? roots).length
  return branches
}

/**
 * Places each server in the lane of its datacenter and in the column of its replication depth. The primary's lane comes first.
 * Edges run only between neighbouring columns, so no edge crosses a card.
 * @param {Branch[]} branches @returns {Layout}
 */
export function layOut(branches) {
  const longestName = Math.max(0, ...branches.map(({ member }) => member.address.length))
  const cardWidth = Math.min(MAX_CARD_WIDTH, Math.max(MIN_CARD_WIDTH, Math.ceil(longestName * CHARACTER_WIDTH) + NAME_MARGIN))
  const first = branches.find(({ member }) => member.role === 'ROLE_PRIMARY')?.member.datacenter
  const rank = (/** @type {string} */ name) => name === first ? 0 : name ? 1 : 2
  const groups = [...Map.groupBy(branches, ({ member }) => member.datacenter)].sort(([a], [b]) => rank(a) - rank(b) || (a < b ? -1 : 1))

  /** @type {Map<Branch, Point>} */
  const positions = new Map()
  let top = 0
  const lanes = groups.map(([name, members]) => {
    /** The first free y coordinate of each column. @type {number[]} */
    const free = []
    const isInLane = (/** @type {Branch} */ branch) => branch.member.datacenter === name
    for (const branch of members) {
      // A source and its first replica share a row if they share a lane.
      const sourceY = branch.source && isInLane(branch.source) ? positions.get(branch.source)?.y : 0
      const replicaY = branch.replicas.some(isInLane) ? free[branch.level + 1] : 0
      const y = Math.max(free[branch.level] ?? top + LANE_HEADING, sourceY ?? 0, replicaY ?? 0)
      positions.set(branch, { x: PADDING + branch.level * (cardWidth + COLUMN_GAP), y })
      free[branch.level] = y + CARD_HEIGHT + ROW_GAP
    }
    const lane = { name, top, height: Math.max(...free.filter(Boolean)) - ROW_GAP + PADDING - top, branches: members }
    top += lane.height + LANE_GAP
    return lane
  })
  const width = Math.max(0, ...[...positions.values()].map(({ x }) => x + cardWidth + PADDING))
  return { lanes, positions, cardWidth, width, height: Math.max(0, top - LANE_GAP) }
}

/** Returns the SVG path of the edge between two cards. @param {Point} source @param {Point} replica @param {number} cardWidth */
export function edgePath(source, replica, cardWidth) {
  const startX = source.x + cardWidth, startY = source.y + CARD_HEIGHT / 2
  const endX = replica.x - LABEL_WIDTH, endY = replica.y + CARD_HEIGHT / 2
  const middle = (startX + endX) / 2
  return `M${startX} ${startY}C${middle + 12} ${startY} ${middle - 12} ${endY} ${endX} ${endY}H${replica.x - 6}`
}
