// The dialogs that drain servers and return them to service. The leader does the work, so it continues if the browser is closed.

import { change, Refused, requestId, Unreachable } from './api.js'
import { DATACENTER, FOR, WHY } from './fields.js'
import { listed, parseSpan } from './words.js'

/** @import { ClusterDrain, DrainStatus, Operation as TopologyOperation } from 'api' */
/** @import { Operation, Values } from './operations.js' */
/** @typedef {{ name: string, notes: string[], answer?: any, error?: Error }} Part The plan for one cluster, or the reason why it is refused. */
/** @typedef {'DrainServers' | 'ReturnServers'} Method */

const WAIT_MS = 5000
const RETRY_MS = 500
/** How long a running request is repeated while there is no leader or no response. */
const RETRY_LIMIT_MS = 30000

/** Waits until an operation has finished or has been rolled back. @param {TopologyOperation} operation */
export async function waitForOperation(operation) {
  while (['running', 'undoing'].includes(operation.state)) {
    operation = await change('Arrange', 'WaitOperation', { operation: operation.id, steps: operation.steps.length, timeout_ms: WAIT_MS })
  }
  return operation
}

/** @param {unknown} error */
const isTransient = error => error instanceof Unreachable || (error instanceof Refused && [503, 504].includes(error.status))

/**
 * Repeats a request until the leader has finished it. After a change of leader, the repetition also makes the new leader resume it.
 * @param {Method} method @param {object} request @param {(cluster: ClusterDrain) => void} [onProgress]
 */
async function runToCompletion(method, request, onProgress) {
  /** @type {DrainStatus} */
  let status = await change('Arrange', method, request)
  let lastResponse = performance.now()
  while (status.running) {
    const current = status.clusters.find(cluster => cluster.state === 'running')
    if (current) onProgress?.(current)
    try {
      status = await change('Arrange', method, request)
      lastResponse = performance.now()
    } catch (error) {
      if (!isTransient(error) || performance.now() - lastResponse > RETRY_LIMIT_MS) throw error
      await new Promise(resolve => setTimeout(resolve, RETRY_MS))
    }
  }
  return status.clusters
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
 * Returns the dry run and the action of a dialog. A cluster that fails does not stop the others.
 * @param {Method} method @param {(values: Values) => object} request
 * @returns {Pick<Operation, 'dryRun' | 'execute'>}
 */
const handlers = (method, request) => ({
  async dryRun(values, by) {
    const clusters = await runToCompletion(method, { ...request(values), validate_only: true, by, request_id: requestId() })
    return { parts: clusters.map(cluster => preview(method, cluster)) }
  },
  async execute(values, { id, by, onProgress }) {
    const [doing, did] = method === 'DrainServers' ? ['Draining', 'drained'] : ['Returning', 'returned']
    const clusters = await runToCompletion(method, { ...request(values), by, request_id: id }, cluster => onProgress(`${doing} ${listed(cluster.servers)} …`))
    const errors = clusters.flatMap(cluster => asError(cluster.error) ?? [])
    const servers = clusters.flatMap(cluster => cluster.error ? [] : cluster.servers)
    if (errors.length && !servers.length) throw errors[0]
    return { text: [`${did} ${servers.join(', ')}`, ...errors.map(error => `not done: ${error.message}`)].join('; ') }
  },
})

/** @param {Values} values */
const downtime = values => ({ for_ms: parseSpan(values.for), why: values.why })

/** @type {Record<string, (subject: Values) => Operation>} */
export const work = {
  drain: ({ servers, for: time = '1h', why = '' }) => ({
    title: `Drain ${listed(servers)}`,
    about: 'Takes the server out of service for maintenance. A primary is switched over first, its replicas are moved away, and it cannot be promoted meanwhile.',
    confirm: 'Drain',
    fields: [FOR, WHY],
    values: { for: time, why },
    ...handlers('DrainServers', values => ({ servers, ...downtime(values) })),
  }),
  return: ({ servers }) => ({
    title: `Return ${listed(servers)} to service`,
    about: 'Moves back the replicas that the drain moved away.',
    confirm: 'Return to service',
    fields: [], values: {},
    ...handlers('ReturnServers', () => ({ servers })),
  }),
  evacuate: ({ datacenter = '', for: time = '1h', why = '' }) => ({
    title: 'Evacuate a datacenter',
    about: 'Drains all of its servers, one cluster after the other. The policy key `datacenters` assigns servers to datacenters.',
    confirm: 'Evacuate',
    destructive: true,
    fields: [DATACENTER, FOR, WHY],
    values: { datacenter, for: time, why },
    ...handlers('DrainServers', values => ({ datacenter: values.datacenter, ...downtime(values) })),
  }),
  refill: ({ datacenter = '' }) => ({
    title: 'Return a datacenter to service',
    about: 'Returns all of its servers to service, one cluster after the other.',
    confirm: 'Return to service',
    fields: [DATACENTER],
    values: { datacenter },
    ...handlers('ReturnServers', values => ({ datacenter: values.datacenter })),
  }),
}
