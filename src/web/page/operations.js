// What a person can have done, each as one question: what it needs to know, and how it is asked. The dialog does the rest.

import { FOR, source, successor, WHY } from './fields.js'
import { to } from './routes.js'
import { settled, work } from './work.js'
import { counted, parseSpan } from './words.js'

/** @import { Services } from 'api' */
/** @import { Field } from './fields.js' */
/** @typedef {Record<string, any>} Values */
/** @typedef {{ id: string, by: string, say: (text: string) => void }} Way Names the change and who asks; `say` tells how far it is. */
/**
 * @typedef {{ title: string, about: string, confirm: string, grave?: boolean, fields: Field[], values: Values, unchecked?: boolean,
 *   call?: [service: keyof Services, method: string], body?: (values: Values) => object,
 *   look?: (values: Values, by: string) => Promise<any>, carry?: (values: Values, way: Way) => Promise<any>,
 *   after?: (answer: any) => string, ended?: (answer: any) => Promise<string> }} Operation
 *   `call` and `body`: the one change that it is; otherwise `look` tells what would come of it, and `carry` does it. `unchecked`: it cannot be tried
 *   without being done. `after`: where to go when it is done. `ended`: waits for what goes on after the answer, and tells what became of it.
 */

/** @import { Operation as Arranged } from 'api' */

/** @param {Arranged} started */
async function arranged(started) {
  const now = await settled(started)
  return now.state === 'done' || !now.id ? `Done: ${now.wish}` : `Not done (${now.state}): ${now.wish}. ${now.why}`
}

/** A wish of who replicates from whom. @param {(values: Values) => object} body @returns {Pick<Operation, 'call' | 'body' | 'ended'>} */
const wish = body => ({ call: ['Arrange', 'Arrange'], body, ended: arranged })

/** @type {Record<string, (about: Values) => Operation>} */
export const operations = {
  ...work,

  switchover: ({ cluster, name = cluster, to: wish = '', kill_writers = false }) => ({
    title: `Switch ${name} over`,
    about: 'Changes the healthy primary without losing a write. The old one becomes a replica. Writes pause for some 40 ms.',
    confirm: 'Switch over',
    fields: [
      successor(cluster),
      { name: 'kill_writers', label: 'End client sessions that would hold it up', kind: 'check' },
      { name: 'prepared_xa', label: 'Although a prepared XA transaction exists', kind: 'check' },
    ],
    values: { to: wish, kill_writers },
    call: ['Recovery', 'Switchover'],
    body: ({ to, kill_writers, prepared_xa }) => ({ cluster, to, kill_writers, ...(prepared_xa && { waive: ['WAIVER_PREPARED_XA'] }) }),
    after: answer => to('recovery', answer.recovery.id),
  }),

  failover: ({ cluster, name = cluster, to: wish = '', waive = [] }) => ({
    title: `Replace the primary of ${name} by force`,
    about: 'For a primary that is dead though the nodes cannot prove it. A healthy one is changed by a switchover, which loses nothing.',
    confirm: 'Replace it now',
    grave: true,
    fields: [
      successor(cluster),
      { name: 'WAIVER_VERDICT', label: 'Although no majority of the nodes calls it dead', kind: 'check' },
      { name: 'WAIVER_BLOCK', label: 'Although the last recovery is not acknowledged', kind: 'check' },
      { name: 'WAIVER_DISABLED', label: 'Although recoveries are off, or it is in downtime or maintenance', kind: 'check' },
      { name: 'WAIVER_LOSS', label: 'Although writes are, or may be, lost', kind: 'check' },
    ],
    values: { to: wish, ...Object.fromEntries(waive.map((/** @type {string} */ rule) => [`WAIVER_${rule.toUpperCase()}`, true])) },
    call: ['Recovery', 'Failover'],
    body: ({ to, ...rules }) => ({ cluster, to, waive: Object.keys(rules).filter(rule => rule.startsWith('WAIVER_') && rules[rule]) }),
    after: answer => to('recovery', answer.recovery.id),
  }),

  move: ({ cluster, name = cluster, servers, below = '' }) => ({
    title: `Move ${servers.length === 1 ? servers[0] : counted(servers.length, 'server')} of ${name}`,
    about: 'It replicates from another server then. Its own replicas come with it.',
    confirm: 'Move',
    fields: [source(cluster, servers)],
    values: { below },
    ...wish(({ below }) => ({ below: { servers, target: below } })),
  }),
  clear: ({ server }) => ({
    title: `Move the replicas of ${server} away`,
    about: 'They replicate from its own source then, so that it can be taken out.',
    confirm: 'Move them',
    fields: [], values: {},
    ...wish(() => ({ drain: { servers: [server] } })),
  }),
  swap: ({ server }) => ({
    title: `Let ${server} and its source change places`,
    about: 'The source replicates from it then, and it from whom the source followed.',
    confirm: 'Swap them',
    fields: [], values: {},
    ...wish(() => ({ swap: server })),
  }),
  regroup: ({ server }) => ({
    title: `Regroup the replicas of ${server}`,
    about: 'The best of them stands above the others then, and only that one reads from it.',
    confirm: 'Regroup them',
    fields: [], values: {},
    ...wish(() => ({ regroup: server })),
  }),
  semiSync: ({ cluster, name = cluster, acks = '1' }) => ({
    title: `Semi-sync of ${name}`,
    about: 'A commit waits until so many replicas have received it.',
    confirm: 'Set it',
    fields: [{ name: 'acks', label: 'Replicas that each commit waits for', kind: 'choice', options: async () => ['0', '1', '2', '3'].map(value => ({ value, label: value === '0' ? 'none: semi-sync off' : value })) }],
    values: { acks: String(acks) },
    ...wish(({ acks }) => ({ semi_sync: { cluster, acks: Number(acks) } })),
  }),
  detach: ({ server }) => ({
    title: `Detach ${server}`,
    about: 'It applies what it received, and replicates from nobody until somebody attaches it.',
    confirm: 'Detach it',
    fields: [], values: {},
    ...wish(() => ({ detach: { servers: [server] } })),
  }),
  attach: ({ server }) => ({
    title: `Attach ${server}`,
    about: 'It replicates again from the server that it followed before.',
    confirm: 'Attach it',
    fields: [], values: {},
    ...wish(() => ({ attach: { servers: [server] } })),
  }),

  acknowledge: ({ recovery, cluster, name, all, comment = '' }) => ({
    title: recovery ? `Acknowledge recovery ${recovery}` : `Acknowledge the recoveries ${all ? 'of all clusters' : `of ${name ?? cluster}`}`,
    about: 'Says that a person has looked. The next failure is repaired by itself again.',
    confirm: 'Acknowledge',
    fields: [{ name: 'comment', label: 'What was it?', hint: 'disk of db1 replaced', needed: true }],
    values: { comment },
    call: ['Recovery', 'Acknowledge'],
    body: ({ comment }) => ({ comment, ...recovery ? { recovery } : all ? { all: true } : { cluster } }),
  }),

  downtime: ({ server, for: time = '1h', why = '' }) => ({
    title: `Downtime for ${server}`,
    about: 'No automatic recovery on account of this server for a while.',
    confirm: 'Begin downtime',
    fields: [FOR, WHY],
    values: { for: time, why },
    call: ['Operations', 'SetDowntime'],
    body: values => ({ server, for_ms: parseSpan(values.for), why: values.why }),
  }),
  downtimeEnd: ({ server }) => ({
    title: `End the downtime of ${server}`,
    about: 'Its failure is repaired by itself again.',
    confirm: 'End downtime',
    fields: [], values: {},
    call: ['Operations', 'SetDowntime'],
    body: () => ({ server, for_ms: 0 }),
  }),

  maintenance: ({ cluster, name = cluster, for: time = '1h', why = '' }) => ({
    title: `Maintenance of ${name}`,
    about: 'No automatic recovery of this cluster for a while.',
    confirm: 'Begin maintenance',
    fields: [FOR, WHY],
    values: { for: time, why },
    call: ['Operations', 'SetMaintenance'],
    body: values => ({ cluster, for_ms: parseSpan(values.for), why: values.why }),
  }),
  maintenanceEnd: ({ cluster, name = cluster }) => ({
    title: `End the maintenance of ${name}`,
    about: 'Its failures are repaired by themselves again.',
    confirm: 'End maintenance',
    fields: [], values: {},
    call: ['Operations', 'SetMaintenance'],
    body: () => ({ cluster, for_ms: 0 }),
  }),

  recoveries: ({ cluster = '', name = cluster, enabled, why = '' }) => ({
    title: `Switch automatic recoveries ${enabled ? 'on' : 'off'} ${cluster ? `for ${name}` : 'everywhere'}`,
    about: enabled ? 'Failures are repaired by themselves again.' : 'Nothing is repaired by itself until somebody switches them on. Your own commands stay possible.',
    confirm: `Switch ${enabled ? 'on' : 'off'}`,
    grave: !enabled,
    fields: [{ ...WHY, needed: !enabled }],
    values: { why },
    call: ['Operations', 'SetRecoveries'],
    body: ({ why }) => ({ cluster, enabled, why }),
  }),

  rule: ({ server, rule = 'neutral', for: time = '' }) => ({
    title: `Promotion rule of ${server}`,
    about: 'How gladly it is made the primary.',
    confirm: 'Set the rule',
    fields: [
      { name: 'rule', label: 'Rule', kind: 'choice', options: async () => ['must', 'prefer', 'neutral', 'prefer_not', 'must_not'].map(value => ({ value, label: value.replace('_', ' ') })) },
      { name: 'for', label: 'For how long', hint: 'empty: until changed', kind: 'span' },
    ],
    values: { rule, for: time },
    call: ['Operations', 'SetPromotionRule'],
    body: values => ({ server, rule: values.rule, for_ms: parseSpan(values.for) ?? 0 }),
  }),

  confirm: ({ server }) => ({
    title: `Confirm ${server}`,
    about: 'Its identity changed, or it is quarantined with writes that the cluster lacks. Confirmed, it counts again, with what it holds.',
    confirm: 'Confirm it',
    grave: true,
    fields: [], values: {},
    call: ['Topology', 'ConfirmMember'],
    body: () => ({ server }),
  }),

  discover: ({ address = '', alias = '', take_over = false }) => ({
    title: 'Add a cluster',
    about: 'Name any of its servers: the whole topology is found from there, up and down. No server is changed.',
    confirm: 'Add it',
    fields: [
      { name: 'address', label: 'Server', hint: 'db1.example:3306', needed: true },
      { name: 'alias', label: 'Name of the cluster', hint: 'orders' },
      { name: 'take_over', label: 'Although another group of nodes has it in its care', kind: 'check' },
    ],
    values: { address, alias, take_over },
    call: ['Topology', 'Discover'],
    body: values => values,
    after: answer => to('cluster', answer.alias || answer.cluster),
  }),

  alias: ({ cluster, name = cluster, alias = '' }) => ({
    title: `Name ${name}`,
    about: 'The name stands everywhere instead of the id.',
    confirm: 'Name it',
    fields: [{ name: 'alias', label: 'Name', hint: 'empty: no name' }],
    values: { alias },
    call: ['Topology', 'SetAlias'],
    body: ({ alias }) => ({ cluster, alias }),
    after: () => to('cluster', cluster),
  }),

  forget: ({ cluster, name = cluster, server }) => ({
    title: `Forget ${server ?? name}`,
    about: 'Nobody watches it any more, and its failure is not repaired. No server is changed.',
    confirm: 'Forget it',
    grave: true,
    fields: [], values: {},
    call: ['Topology', server ? 'ForgetServer' : 'ForgetCluster'],
    body: () => server ? { server } : { cluster },
    after: () => server ? '' : to(''),
  }),

  policy: ({ version = 0, settings }) => ({
    title: `Change ${counted(settings.length, 'setting')} of the policy`,
    about: 'Holds on all nodes at once.',
    confirm: 'Change it',
    fields: settings.map((/** @type {{ key: string }} */ { key }) => ({ name: key, label: key, needed: true })),
    values: Object.fromEntries(settings.map((/** @type {{ key: string, value: string }} */ { key, value }) => [key, value])),
    call: ['Policy', 'SetPolicy'],
    body: values => ({ version, settings: Object.entries(values).map(([key, value]) => ({ key, value })) }),
  }),

  leader: ({ to: node = 0 }) => ({
    title: node ? `Make node ${node} the leader` : 'Hand the leadership over',
    about: 'Running recoveries go on under the new leader.',
    confirm: 'Hand it over',
    unchecked: true,
    fields: [], values: {},
    call: ['Nodes', 'TransferLeader'],
    body: () => ({ to: node }),
  }),
}
