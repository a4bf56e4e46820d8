// A mock node for the web UI. It serves the files in src/web/page, and simulates any number of clusters and
// servers.
//   node standin.mjs [--port 7399] [--clusters 12] [--servers 6]     serves simulated clusters
//   node standin.mjs --node http://127.0.0.1:7301                    forwards API requests to a real node
import { readFileSync } from 'node:fs'
import { createServer, request } from 'node:http'
import { parseArgs } from 'node:util'

const folder = new URL('../../src/web/page/', import.meta.url)
const guide = new URL('../../src/model/guide/', import.meta.url)
const KINDS = { js: 'text/javascript', css: 'text/css', svg: 'image/svg+xml', html: 'text/html', md: 'text/plain', txt: 'text/plain' }

/** The Content-Security-Policy that a real node sends. */
const POLICY = readFileSync(new URL('../page.rs', folder), 'utf8').match(/const POLICY: &str = "([^;]*(?:;[^"]*))"/)?.[1].replace(/\\\n\s*/g, '') ?? ''

/** Some keys of the policy, each with its value, and its default if that differs. */
const SETTINGS = [['allow_known_loss', 'false', 'true'], ['block_for_ms', '1800000'], ['drain_policy', '"wait"'], ['silence_ms', '1200'], ['switchover_long_statement_ms', '500']]

/** @param {number} number @param {object} [overrides] */
export function member(number, overrides = {}) {
  const primary = number === 1
  return {
    server: `00000000-0000-0000-0000-${String(number).padStart(12, '0')}`, address: `db${number}.example:3306`, version: '8.4.8', role: primary ? 'ROLE_PRIMARY' : 'ROLE_REPLICA',
    source_server: primary ? '' : '00000000-0000-0000-0000-000000000001', source: primary ? '' : 'db1.example:3306', depth: primary ? 0 : 1, state: 'MEMBER_STATE_NORMAL', state_text: '',
    datacenter: ['north', 'south', 'west'][number % 3], promotion_rule: 'neutral', channels: primary ? 0 : 1, server_id: number, last_attempt: 'answered', last_attempt_age_ms: 40,
    standing_order: '', status: 'ok', fence_unknown: false, health: { level: 'good', text: 'healthy' }, drained: false, tags: {},
    live: {
      age_ms: 40, fresh: true, read_only: !primary, writable: primary, lag_s: 0, receiver: primary ? '' : 'running', receiver_error: '', applier_running: !primary, applier_error: '',
      gtid_executed: '0c1a7a5e-0000-0000-0000-000000000001:1-481516', gtid_ahead: '', gtid_on: true, by_gtid: true, log_bin: true, log_replica_updates: true, binlog_format: 'ROW', filtered: false, delay_s: 0, dump_clients: [],
    },
    ...overrides,
  }
}

/** Returns a primary and its replicas; every tenth server is an intermediate source. @param {number} count */
function members(count) {
  const result = [member(1)]
  for (let number = 2; number <= count; number++) {
    const head = Math.floor(number / 10) * 10
    const below = head >= 10 && number !== head
    if (number % 10 === 0 && number + 1 <= count) result.push(member(number, { role: 'ROLE_INTERMEDIATE' }))
    else result.push(member(number, below ? { depth: 2, source_server: member(head).server, source: `db${head}.example:3306` } : {}))
  }
  return result
}

/** Returns the mock's state and its API handlers. Tests may modify both. @param {{ clusters?: number, servers?: number }} [size] */
export function fleet({ clusters = 12, servers = 6 } = {}) {
  const now = Date.now()
  const summary = (/** @type {number} */ n) => ({
    cluster: `c${n}`, alias: n === 1 ? 'orders' : `shop${n}`, flavor: n % 2 ? 'mysql' : 'mariadb', primary: 'db1.example:3306', primary_epoch: 1, members: servers, servers: [], problems: [], blocked: false, recoveries_enabled: true, durability: 'async',
    readiness: { ready: true, obstacles: [], datacenter: '' },
  })
  const all = Array.from({ length: clusters }, (_, index) => summary(index + 1))
  const facts = (/** @type {any} */ { cluster }) => {
    const found = all.find(one => [one.cluster, one.alias].includes(cluster))
    if (!found) throw { status: 404, reason: 'NOT_FOUND', text: `no cluster \`${cluster}\`` }
    return {
      ...found, primary_server: member(1).server, generation: 1, durability: { mode: 'async', acks: 0, ackers: [], why: '' }, members: state.members, problems: state.problems.filter(problem => problem.cluster === found.cluster),
      blocks: [], recoveries: { enabled: true, by: 'default', why: '' }, paused: [], log_index: 1,
    }
  }
  /** @type {{ clusters: any[], members: any[], problems: any[], recoveries: any[], reseeds: any[], events: any[], figures: Record<string, object>, assessments: Record<string, object>, group: any, context: object, caller: object, methods: Record<string, (incoming: any) => any> }} */
  const state = {
    clusters: all, members: members(servers), problems: [], recoveries: [], reseeds: [], figures: {}, assessments: {}, context: {},
    group: {
      group: 'production', leader: 1, term: 4, log_index: 1815, answered_by: 1, initialised: true, wiped: '',
      nodes: ['north', 'south', 'west'].map((datacenter, index) => ({
        id: index + 1, address: `quorate${index + 1}.example:7101`, role: index ? 'NODE_ROLE_FOLLOWER' : 'NODE_ROLE_LEADER', voter: true, applied: 1815, version: '1.0.0', datacenter, heard_ms: 40,
      })),
    },
    caller: { name: 'oncall', role: 'admin', operator_of: [] },
    events: Array.from({ length: 40 }, (_, index) => event(index + 1, { time_unix_ms: now - 1000 * (40 - index) })),
    methods: {
      'Topology/ListClusters': () => ({
        clusters: state.clusters,
        figures: state.clusters.map(({ cluster }) => ({ cluster, worst_lag_s: 0, datacenters: ['north', 'south', 'west'], unhealthy_members: 0, conditionally_protected: false, ...state.figures[cluster] })),
      }),
      'Topology/GetCluster': facts,
      'Topology/ListAssessments': ({ cluster: only }) => ({
        assessments: state.clusters.filter(({ cluster, alias }) => !only || [cluster, alias].includes(only)).map(({ cluster, alias }) => (
          { cluster, alias, writes: 'working', reason: '', why: '', down_for_ms: 0, ends_by_itself: false, waiting_for: '', ways_out: [], ...state.assessments[cluster] })),
      }),
      'Topology/ListProblems': () => ({ problems: state.problems }),
      'Recovery/ListRecoveries': ({ cluster }) => ({ recoveries: state.recoveries.filter(record => !cluster || [record.cluster, record.alias].includes(cluster)) }),
      'Recovery/GetRecoveryContext': () => ({ outage_began_unix_ms: 0, problems_before: [], problems_now: [], tasks: [], ...state.context }),
      'Arrange/ListOperations': () => ({ operations: [] }),
      'Recovery/GetRecovery': ({ recovery: id }) => {
        const found = state.recoveries.find(record => record.id === Number(id))
        if (!found) throw { status: 404, reason: 'NOT_FOUND', text: `no recovery \`${id}\`` }
        return found
      },
      'Reseeds/ListReseeds': () => ({ reseeds: state.reseeds }),
      'Nodes/Status': () => state.group,
      'Policy/GetPolicy': () => ({ version: 3, settings: SETTINGS.map(([key, value, defaultValue = value]) => ({ key, value, default_value: defaultValue })) }),
      'caller': () => state.caller,
      'Events/ListEvents': () => ({ events: state.events, next_index: (state.events.at(-1)?.index ?? 0) + 1 }),
    },
  }
  return state
}

/** Returns the record of a failover of `orders` from db1 to db2. @param {number} id @param {object} [overrides] */
export function recovery(id, overrides = {}) {
  const [old, promoted, other] = [1, 2, 3].map(number => member(number).address)
  const step = (/** @type {string} */ step, /** @type {string} */ server, /** @type {number} */ at_ms, /** @type {number} */ took_ms, outcome = 'done') => ({ step, server, node: 1, outcome, result: outcome.startsWith('done') ? 'done' : 'failed', at_ms, took_ms })
  const verdict = (/** @type {number} */ node) => ({
    node, voter: true, finding: 'DeadPrimary', hard: true, text: `${old} refuses connections; both replicas have lost their connection to it`, age_ms: 4 * node, not_counted: '',
    replicas: [promoted, other].map(address => ({ address, sign: 'lost' })),
  })
  return {
    id, cluster: 'c1', alias: 'orders', kind: 'KIND_FAILOVER', code: 'DeadPrimary', state: 'RECOVERY_STATE_SUCCEEDED', phase: 'PHASE_ENDED', epoch: 1, old_primary: old, new_primary: promoted,
    started_unix_ms: Date.now(), took_ms: 96, reason: `${promoted} accepts writes`, requested_by: '', waived: [], evidence: [1, 2, 3].map(verdict),
    considered: [{ address: promoted, chosen: true, why: 'the most up to date' }, { address: other, chosen: false, why: `lacks 3 transactions of ${promoted}` }],
    steps: [
      step('fence', old, 2, 1, 'unknown: connection refused'), step('stop_receiver', promoted, 2, 9), step('stop_receiver', other, 2, 11), step('drain', promoted, 18, 12),
      step('detach', promoted, 34, 14), step('point', other, 34, 30), step('make_writable', promoted, 70, 4), step('verify_write', promoted, 75, 8),
    ],
    lost: '', left_behind: [], semi_sync_acks: 0, given_up: '', fence_unknown: false, unprotected: '', unread_retired: [], loss_doubt: '',
    data_loss: { verdict: 'unknown', text: `no loss was seen, but ${old} may have commits that no replica received`, transactions: 0 }, ...overrides,
  }
}

/** Returns a running reseed of db3 in `orders`. */
export const runningReseed = () => ({
  id: 71, cluster: 'c1', alias: 'orders', server: member(3).server, address: member(3).address, donor: member(2).address, status: 'running', stage: 'copying', message: 'copying the data',
  bytes_copied: 1e9, bytes_total: 4e9, unsaved: '', saved: [], incomplete: true, cancel_requested: false, by: 'oncall', started_unix_ms: Date.now(), took_ms: 0, events: [],
})

/** @param {number} index @param {object} [overrides] */
export const event = (index, overrides = {}) => ({
  index, part: 0, time_unix_ms: Date.now(), log_ms: index, kind: 'discovered', cluster: 'c1', server: '', recovery: 0, by: 'quorate', text: `discovered orders (event ${index})`, alias: 'orders', ...overrides,
})

/**
 * Starts a mock node. Only a standalone one keeps the process alive, so that a test that fails before `close` still exits.
 * @param {ReturnType<typeof fleet> | undefined} state @param {{ port?: number, node?: string, standalone?: boolean }} [options]
 */
export async function startMockNode(state, { port = 0, node, standalone = false } = {}) {
  /** @type {Set<import('node:http').ServerResponse>} */
  const watchers = new Set()
  const server = createServer(async (incoming, response) => {
    const url = new URL(incoming.url ?? '/', 'http://here')
    const respond = (/** @type {number} */ status, /** @type {any} */ payload) => response.writeHead(status, { 'content-type': 'application/json' }).end(JSON.stringify(payload))
    if (url.pathname.startsWith('/api/') && node) {
      const upstream = request(new URL(incoming.url ?? '/', node), { method: incoming.method, headers: { ...incoming.headers, host: new URL(node).host, origin: node } }, upstreamResponse => {
        response.writeHead(upstreamResponse.statusCode ?? 500, upstreamResponse.headers)
        upstreamResponse.pipe(response)
      })
      upstream.on('error', () => response.destroy())
      response.on('close', () => upstream.destroy())
      return void incoming.pipe(upstream)
    }
    if (url.pathname === '/api/v1/events') {
      response.writeHead(200, { 'content-type': 'text/event-stream' }).write(':\n\n')
      watchers.add(response)
      return void response.on('close', () => watchers.delete(response))
    }
    if (url.pathname.startsWith('/api/v1/')) {
      const method = state?.methods[url.pathname.slice(8)]
      if (!method) return respond(404, { reason: 'NOT_FOUND', text: `the mock does not implement ${url.pathname}`, metadata: {} })
      let body = ''
      for await (const part of incoming) body += part
      try {
        return respond(200, method(body ? JSON.parse(body) : Object.fromEntries(url.searchParams)))
      } catch (refused) {
        return respond(/** @type {any} */ (refused).status ?? 409, { metadata: {}, .../** @type {any} */ (refused) })
      }
    }
    const name = url.pathname === '/' ? 'index.html' : url.pathname.replace('/page/', '')
    const kind = KINDS[/** @type {keyof typeof KINDS} */ (name.split('.').pop())]
    try {
      const file = readFileSync(new URL(name, name.endsWith('.md') ? guide : folder))
      response.writeHead(200, { 'content-type': `${kind}; charset=utf-8`, 'content-security-policy': POLICY, 'cache-control': 'no-cache' }).end(file)
    } catch {
      response.writeHead(404).end()
    }
  })
  await new Promise(listening => server.listen(port, '127.0.0.1', () => listening(undefined)))
  if (!standalone) server.unref()
  const address = /** @type {import('node:net').AddressInfo} */ (server.address())
  return {
    url: `http://127.0.0.1:${address.port}/`,
    port: address.port,
    /** Records an event and sends it to all open event streams. @param {ReturnType<typeof event>} payload */
    emit(payload) {
      state?.events.push(payload)
      for (const watcher of watchers) watcher.write(`id: ${payload.index}\ndata: ${JSON.stringify(payload)}\n\n`)
    },
    close() {
      server.closeAllConnections()
      return new Promise(closed => server.close(closed))
    },
  }
}

if (import.meta.main) {
  const { values } = parseArgs({ options: { port: { type: 'string', default: '7399' }, clusters: { type: 'string', default: '12' }, servers: { type: 'string', default: '6' }, node: { type: 'string' } } })
  const result = await startMockNode(fleet({ clusters: Number(values.clusters), servers: Number(values.servers) }), { port: Number(values.port), node: values.node, standalone: true })
  console.log(result.url)
}
