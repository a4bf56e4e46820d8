// Input fields that several dialogs share.

import { read } from './api.js'

/**
 * @typedef {{ name: string, label: string, hint?: string, help?: string, required?: boolean, kind?: 'text' | 'duration' | 'check' | 'choice',
 *   options?: () => Promise<{ value: string, label: string }[]> }} Field
 *   `hint` is the placeholder, and `help` is shown below the input.
 */

/** @type {Field} */
export const WHY = { name: 'why', label: 'Reason', hint: 'recorded in the audit log', required: true }
/** @type {Field} */
export const FOR = { name: 'for', label: 'Duration', hint: '30m, 1h30m, 1d', kind: 'duration', required: true }

const PLACEHOLDER = { value: '', label: 'Select …' }
const choice = (/** @type {string} */ value) => ({ value, label: value })

/** Returns a field for choosing a new replication source. @param {string} cluster @param {string[]} excluded @returns {Field} */
export const source = (cluster, excluded) => ({
  name: 'below', label: 'New source', kind: 'choice', required: true,
  async options() {
    const { value } = await read('Topology', 'GetCluster', { cluster })
    return [PLACEHOLDER, ...value.members.filter(member => !excluded.includes(member.address)).map(member => choice(member.address))]
  },
})

/** Returns a field for choosing the new primary. @param {string} cluster @returns {Field} */
export const successor = cluster => ({
  name: 'to', label: 'New primary', kind: 'choice',
  async options() {
    const { value } = await read('Topology', 'GetCluster', { cluster })
    return [{ value: '', label: 'Best candidate' }, ...value.members.filter(member => member.address !== value.primary).map(member => choice(member.address))]
  },
})

/** A field for choosing one of the datacenters that have servers. @type {Field} */
export const DATACENTER = {
  name: 'datacenter', label: 'Datacenter', kind: 'choice', required: true,
  async options() {
    const { value } = await read('Topology', 'ListClusters', { figures: true })
    const names = new Set(value.figures.flatMap(one => one.datacenters))
    return [PLACEHOLDER, ...[...names].filter(Boolean).sort().map(choice)]
  },
}
