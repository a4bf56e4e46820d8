// The dialogs that drain servers and return them to service. The leader does the work, so it continues if the browser is closed.

import { change, Refused } from './api.js'
import { DATACENTER, FOR, WHY } from './fields.js'
import { listed, parseSpan } from './words.js'

/** @import { ClusterDrain, DrainStatus, Operation as TopologyOperation } from 'api' */
/** @import { Operation, Values } from './operations.js' */
/** @typedef {{ name: string, notes: string[], answer?: any, error?: Error }} Part The plan for one cluster, or the reason why it is refused. */
/** @typedef {'DrainServers' | 'ReturnServers'} Method */

const WAIT_MS = 5000

/** Waits until an operation or a drain has ended, and returns a message about its outcome. @param {Pick<TopologyOperation, 'id' | 'state' | 'steps' | 'wish' | 'why'>} work */
export async function awaitOutcome(work) {
  while (['running', 'undoing'].includes(work.state)) {
    work = (await change('Arrange', 'WaitOperation', { operation: work.id, steps: work.steps.length, timeout_ms: WAIT_MS })).answer
  }
  return work.state === 'done' || !work.id ? `Done: ${work.wish}` : `Not completed: ${work.wish}. ${work.why}`
}

/** Converts a refusal in a response to an error. @param {ClusterDrain['error']} refusal */
const asError = refusal => refusal ? new Refused(refusal, 409) : undefined

/** Converts the dry run of one cluster to what the dialog shows. @param {Method} method @param {ClusterDrain} cluster @returns {Part} */
function preview(method, cluster) {
  const name = cluster.alias || cluster.cluster
  const error = asError(cluster.error ?? cluster.switchover_refusal)
  if (error) return { name, notes: [], error }
  const notes = [method === 'DrainServers' ? 'Drained servers are in downtime and cannot be promoted.' : 'The downtime ends, and the servers can be promoted again.']
  if (cluster.primary && !cluster.switchover_plan) notes.unshift(`${cluster.primary} is the primary: it is first switched over to a server that stays in service.`)
  notes.push(...cluster.notes ?? [])
  return { name, notes, answer: cluster.switchover_plan ?? cluster.operation }
}

/**
 * Returns the API call of a dialog. A cluster that fails does not stop the others.
 * @param {Method} method @param {(values: Values) => object} body @returns {Pick<Operation, 'call' | 'body' | 'shown' | 'ended'>}
 */
const handlers = (method, body) => ({
  call: ['Arrange', method],
  body,
  shown: (/** @type {DrainStatus} */ { clusters }) => ({ parts: clusters.map(cluster => preview(method, cluster)) }),
  ended: (/** @type {DrainStatus} */ { id }) => awaitOutcome({ id, state: 'running', steps: [], wish: '', why: '' }),
})

/** @param {Values} values */
const downtime = values => ({ for_ms: parseSpan(values.for), why: values.why })

/** @type {Record<string, (subject: Values) => Operation>} */
export const work = {
  drain: ({ servers }) => ({
    title: `Drain ${listed(servers)}`,
    about: 'Takes the server out of service for maintenance. A primary is switched over first, its replicas are moved away, and it cannot be promoted meanwhile.',
    confirm: 'Drain',
    fields: [FOR, WHY],
    values: { for: '1h', why: '' },
    ...handlers('DrainServers', values => ({ servers, ...downtime(values) })),
  }),
  return: ({ servers }) => ({
    title: `Return ${listed(servers)} to service`,
    about: 'Moves back the replicas that the drain moved away.',
    confirm: 'Return to service',
    fields: [], values: {},
    ...handlers('ReturnServers', () => ({ servers })),
  }),
  evacuate: () => ({
    title: 'Evacuate a datacenter',
    about: 'Drains all of its servers, one cluster after the other. The policy key `datacenters` assigns servers to datacenters.',
    confirm: 'Evacuate',
    destructive: true,
    fields: [DATACENTER, FOR, WHY],
    values: { datacenter: '', for: '1h', why: '' },
    ...handlers('DrainServers', values => ({ datacenter: values.datacenter, ...downtime(values) })),
  }),
  refill: () => ({
    title: 'Return a datacenter to service',
    about: 'Returns all of its servers to service, one cluster after the other.',
    confirm: 'Return to service',
    fields: [DATACENTER],
    values: { datacenter: '' },
    ...handlers('ReturnServers', values => ({ datacenter: values.datacenter })),
  }),
}
