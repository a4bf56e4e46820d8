// Taking servers out for work, and back: a few changes one after the other, as the command line makes them.

import { change, read } from './api.js'
import { DATACENTER, FOR, WHY } from './fields.js'
import { listed, parseSpan } from './words.js'

/** @import { Cluster, Operation as Arranged } from 'api' */
/** @import { Operation, Values } from './operations.js' */
/** @typedef {{ cluster: Cluster, servers: string[] }} Some Servers of one cluster. */
/** @typedef {{ name: string, told: string[], answer?: any, error?: Error }} Part What would become of some servers, or why nothing. */
/** @typedef {(part: string, service: 'Arrange' | 'Operations' | 'Recovery', method: string, body: object) => Promise<any>} Make */

const WAIT_MS = 5000

/** Waits until servers are as wished, or as before. @param {Arranged} now */
export async function settled(now) {
  while (['running', 'undoing'].includes(now.state)) {
    now = await change('Arrange', 'WaitOperation', { operation: now.id, steps: now.steps.length, timeout_ms: WAIT_MS })
  }
  return now
}

/** @param {Make} make @param {string} part @param {object} wish */
async function arrange(make, part, wish) {
  const now = await settled(await make(part, 'Arrange', 'Arrange', wish))
  if (now.id && now.state !== 'done') throw new Error(`${now.wish}: ${now.state}. ${now.why}`)
}

/** @param {Make} make @param {string} cluster */
async function switchOver(make, cluster) {
  let { recovery } = await make('switch', 'Recovery', 'Switchover', { cluster })
  while (recovery.state === 'RECOVERY_STATE_RUNNING') recovery = await change('Recovery', 'WaitRecovery', { recovery: recovery.id, timeout_ms: WAIT_MS })
  if (recovery.state !== 'RECOVERY_STATE_SUCCEEDED') throw new Error(`${recovery.old_primary} is the primary still: ${recovery.reason}`)
}

/** What people have set for servers. @returns {Promise<Map<string, { rule: string, left_ms?: number }>>} */
async function rules() {
  const { value } = await read('Operations', 'GetSettings')
  return new Map(value.rules.filter(({ rule }) => rule !== 'neutral').map(rule => [rule.address, rule]))
}

/** Ends downtime, and the rule that ends by itself: another one was set by a person. @param {Make} make @param {string} part @param {string[]} servers */
async function again(make, part, servers) {
  const set = await rules()
  for (const [at, server] of servers.entries()) {
    await make(`${part}-${at}`, 'Operations', 'SetDowntime', { server, for_ms: 0 })
    const rule = set.get(server)
    if (rule?.rule === 'must_not' && rule.left_ms !== undefined) await make(`${part}-rule-${at}`, 'Operations', 'SetPromotionRule', { server, rule: 'neutral' })
  }
}

/** @param {Some} some @param {Values} values @param {Make} make */
async function drain({ cluster, servers }, values, make) {
  const for_ms = parseSpan(values.for), set = await rules()
  // First of all: none of them is to be the new primary.
  for (const [at, server] of servers.entries()) {
    await make(`down-${at}`, 'Operations', 'SetDowntime', { server, for_ms, why: values.why })
    if (!set.has(server)) await make(`rule-${at}`, 'Operations', 'SetPromotionRule', { server, rule: 'must_not', for_ms })
  }
  try {
    if (servers.includes(cluster.primary)) await switchOver(make, cluster.cluster)
    await arrange(make, 'move', { drain: { servers } })
  } catch (error) {
    await again(make, 'undo', servers)
    throw error
  }
}

/** @param {Some} some @param {Values} _ @param {Make} make */
async function giveBack({ servers }, _, make) {
  await arrange(make, 'back', { give_back: { servers } })
  await again(make, 'again', servers)
}

/** @param {Some} some @param {Make} ask @returns {Promise<Partial<Part>>} */
async function drained({ cluster, servers }, ask) {
  const told = ['In downtime meanwhile, and not promoted.']
  if (!servers.includes(cluster.primary)) return { told, answer: await ask('', 'Arrange', 'Arrange', { drain: { servers } }) }
  const answer = await ask('', 'Recovery', 'Switchover', { cluster: cluster.cluster })
  // Who takes over is chosen once these are out: with several of them that may be another one.
  const open = servers.length > 1 && !answer.plan.blocked_by.length
  return open ? { told: [`${cluster.primary} is the primary: one that stays takes over first.`, ...told] } : { told, answer }
}

/** @param {Some} some @param {Make} ask @returns {Promise<Partial<Part>>} */
const returned = async ({ servers }, ask) =>
  ({ told: ['Downtime ends, and they may be promoted again.'], answer: await ask('', 'Arrange', 'Arrange', { give_back: { servers } }) })

/**
 * A question about servers of one cluster or several. What one cluster refuses keeps no other one back.
 * @param {(values: Values) => Promise<Some[]>} whom @param {typeof drained} looks @param {(some: Some, values: Values, make: Make) => Promise<void>} does
 * @returns {Pick<Operation, 'look' | 'carry'>}
 */
const each = (whom, looks, does) => ({
  async look(values, by) {
    const parts = (await whom(values)).map(async some => {
      const name = some.cluster.alias || some.cluster.cluster
      return looks(some, (_, service, method, body) => change(service, method, { ...body, validate_only: true, by })).then(part => ({ told: [], name, ...part }), error => ({ name, told: [], error }))
    })
    return { parts: await Promise.all(parts) }
  },
  async carry(values, { id, by, say }) {
    const refused = [], done = []
    for (const [at, some] of (await whom(values)).entries()) {
      say(`At work on ${listed(some.servers)} …`)
      try {
        await does(some, values, (part, service, method, body) => change(service, method, { ...body, by, request_id: `${id}-${at}-${part}` }))
        done.push(...some.servers)
      } catch (error) {
        refused.push(error)
      }
    }
    if (refused.length && !done.length) throw refused[0]
    return { text: [`${does === drain ? 'took out' : 'took back'} ${done.join(', ')}`, ...refused.map(error => `not done: ${/** @type {Error} */ (error).message}`)].join('; ') }
  },
})

/** @param {string[]} servers */
const these = servers => async () => {
  const { value: cluster } = await read('Topology', 'GetCluster', { cluster: servers[0] })
  return [{ cluster, servers }]
}

/** @param {Values} values */
async function standing({ datacenter }) {
  const { value } = await read('Topology', 'ListClusters', { whole: true })
  return value.whole.map(cluster => ({ cluster, servers: cluster.members.filter(member => member.datacenter === datacenter).map(member => member.address) })).filter(({ servers }) => servers.length)
}

/** @type {Record<string, (about: Values) => Operation>} */
export const work = {
  drain: ({ servers, for: time = '1h', why = '' }) => ({
    title: `Take ${listed(servers)} out`,
    about: 'For work on it: a primary is switched over first, replicas go beside it, and it is not promoted meanwhile.',
    confirm: 'Take it out',
    fields: [FOR, WHY],
    values: { for: time, why },
    ...each(these(servers), drained, drain),
  }),
  return: ({ servers }) => ({
    title: `Take ${listed(servers)} back`,
    about: 'The work is done: replicas that were moved away from it come back.',
    confirm: 'Take it back',
    fields: [], values: {},
    ...each(these(servers), returned, giveBack),
  }),
  evacuate: ({ datacenter = '', for: time = '1h', why = '' }) => ({
    title: 'Evacuate a datacenter',
    about: 'All its servers are taken out, one cluster after the other. The policy key `datacenters` says where each stands.',
    confirm: 'Evacuate it',
    grave: true,
    fields: [DATACENTER, FOR, WHY],
    values: { datacenter, for: time, why },
    ...each(standing, drained, drain),
  }),
  refill: ({ datacenter = '' }) => ({
    title: 'Take a datacenter back',
    about: 'The work is done: all its servers are taken back, one cluster after the other.',
    confirm: 'Take it back',
    fields: [DATACENTER],
    values: { datacenter },
    ...each(standing, returned, giveBack),
  }),
}
