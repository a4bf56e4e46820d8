// The operations that a user can start. Each defines its dialog's text and fields, and its API call;
// dialog.js runs them.

import { FOR, source, successor, WHY } from './fields.js'
import { reseeds } from './reseed.js'
import { routeTo } from './routes.js'
import { awaitOutcome, work } from './work.js'
import { formatSpan, pluralize, parseSpan } from './words.js'

/** @import { Services } from 'api' */
/** @import { Field } from './fields.js' */
/** @typedef {Record<string, any>} Values */
/**
 * @typedef {{ title: string, about: string, confirm: string, destructive?: boolean, fields: Field[], values: Values, unchecked?: boolean, started?: boolean,
 *   call: [service: keyof Services, method: string], body: (values: Values) => object, shown?: (answer: any) => object,
 *   after?: (answer: any) => string, ended?: (answer: any) => Promise<string> }} Operation
 *   `about` is the description and `confirm` the button label. `destructive` makes the button red. `unchecked` means that
 *   there is no dry run, and `shown` converts its result. `after` returns the route to open on success. `ended` waits for work that
 *   continues after the response, and returns a message about its outcome. `started` marks such work if a view shows its outcome instead.
 */

/** Returns the API call of an operation that changes the replication topology. @param {(values: Values) => object} body @returns {Pick<Operation, 'call' | 'body' | 'ended'>} */
const topologyChange = body => ({ call: ['Arrange', 'Arrange'], body, ended: awaitOutcome })

/** @type {Record<string, (subject: Values) => Operation>} */
export const operations = {
  ...work,
  ...reseeds,

  switchover: ({ cluster, name = cluster, to: candidate = '' }) => ({
    title: `Switch over ${name}`,
    about: 'Replaces a healthy primary without losing any writes. The old primary becomes a replica. Writes pause briefly.',
    confirm: 'Switch over',
    fields: [
      successor(cluster),
      { name: 'kill_writers', label: 'Kill client sessions that would block the switchover', kind: 'check' },
      { name: 'prepared_xa', label: 'Proceed despite a prepared XA transaction', kind: 'check' },
    ],
    values: { to: candidate },
    call: ['Recovery', 'Switchover'],
    body: ({ to, kill_writers, prepared_xa }) => ({ cluster, to, kill_writers, ...(prepared_xa && { waive: ['WAIVER_PREPARED_XA'] }) }),
    started: true,
    after: answer => routeTo('recovery', answer.recovery.id),
  }),

  failover: ({ cluster, name = cluster, waive = [] }) => ({
    title: `Force a failover of ${name}`,
    about: 'Use this if the primary is dead but the nodes cannot confirm it. To replace a healthy primary, use a switchover, which loses no data.',
    confirm: 'Fail over now',
    destructive: true,
    fields: [
      successor(cluster),
      { name: 'WAIVER_VERDICT', label: 'Proceed even if no majority of nodes sees the primary as failed', kind: 'check' },
      { name: 'WAIVER_BLOCK', label: 'Proceed during the cooldown of an unacknowledged recovery', kind: 'check' },
      { name: 'WAIVER_DISABLED', label: 'Proceed despite disabled recoveries, downtime or maintenance', kind: 'check' },
      { name: 'WAIVER_LOSS', label: 'Proceed even if writes will or may be lost', kind: 'check' },
    ],
    values: { to: '', ...Object.fromEntries(waive.map((/** @type {string} */ rule) => [`WAIVER_${rule.toUpperCase()}`, true])) },
    call: ['Recovery', 'Failover'],
    body: ({ to, ...rules }) => ({ cluster, to, waive: Object.keys(rules).filter(rule => rule.startsWith('WAIVER_') && rules[rule]) }),
    started: true,
    after: answer => routeTo('recovery', answer.recovery.id),
  }),

  move: ({ cluster, name = cluster, servers, below = '' }) => ({
    title: `Move ${servers.length === 1 ? servers[0] : pluralize(servers.length, 'server')} of ${name}`,
    about: 'Changes the replication source. A moved server keeps its own replicas.',
    confirm: 'Move',
    fields: [source(cluster, servers)],
    values: { below },
    ...topologyChange(({ below }) => ({ below: { servers, target: below } })),
  }),
  clear: ({ server }) => ({
    title: `Move the replicas of ${server} away`,
    about: 'Moves the replicas up to the source of this server, so that the server can be taken out of service.',
    confirm: 'Move replicas',
    fields: [], values: {},
    ...topologyChange(() => ({ drain: { servers: [server] } })),
  }),
  swap: ({ server }) => ({
    title: `Swap ${server} with its source`,
    about: 'This server takes the place of its source, which becomes its replica.',
    confirm: 'Swap',
    fields: [], values: {},
    ...topologyChange(() => ({ swap: server })),
  }),
  regroup: ({ server }) => ({
    title: `Regroup the replicas of ${server}`,
    about: 'The best replica becomes the source of the others, and is then the only direct replica of this server.',
    confirm: 'Regroup',
    fields: [], values: {},
    ...topologyChange(() => ({ regroup: server })),
  }),
  semiSync: ({ cluster, name = cluster, acks = '1', across_datacenters = false }) => ({
    title: `Semi-sync of ${name}`,
    about: 'Each commit waits until this number of replicas has received it.',
    confirm: 'Apply',
    fields: [{ name: 'acks', label: 'Replicas that each commit waits for', kind: 'choice', options: async () => ['0', '1', '2', '3'].map(value => ({ value, label: value === '0' ? 'none: semi-sync off' : value })) },
      { name: 'across_datacenters', label: 'Only replicas outside the primary’s datacenter acknowledge', kind: 'check' }],
    values: { acks: String(acks), across_datacenters },
    ...topologyChange(({ acks, across_datacenters }) => ({ [across_datacenters && acks !== '0' ? 'semi_sync_across_datacenters' : 'semi_sync']: { cluster, acks: Number(acks) } })),
  }),
  replication: ({ server, start }) => ({
    title: `${start ? 'Start' : 'Stop'} replication on ${server}`,
    about: start ? 'Starts the IO and SQL threads.' : 'Stops the IO and SQL threads. They stay stopped until you start them.',
    confirm: `${start ? 'Start' : 'Stop'} replication`,
    destructive: !start,
    fields: [], values: {},
    ...topologyChange(() => ({ tend: { server, replicate: start } })),
  }),
  readOnly: ({ server, on }) => ({
    title: `Make ${server} ${on ? 'read-only' : 'writable'}`,
    about: on ? 'Clients can no longer write to it. A primary stays read-only until you make it writable.' : 'Clients can write to it again.',
    confirm: on ? 'Make read-only' : 'Make writable',
    destructive: on,
    fields: [], values: {},
    ...topologyChange(() => ({ tend: { server, read_only: on } })),
  }),
  setPrimary: ({ server }) => ({
    title: `Accept ${server} as the primary`,
    about: 'Records a promotion that was made by hand. The former primary is fenced, and the replicas are moved.',
    confirm: 'Accept as primary',
    destructive: true,
    fields: [{ name: 'accept_loss', label: 'Proceed although another server has transactions that this one lacks', kind: 'check' }],
    values: {},
    call: ['Arrange', 'SetPrimary'],
    body: values => ({ server, ...values }),
  }),
  cancel: ({ id, wish }) => ({
    title: `Cancel “${wish}”`,
    about: 'The work is stopped and rolled back. A switchover that has begun still ends, and is not reversed.',
    confirm: 'Stop and roll back',
    destructive: true,
    fields: [], values: {},
    call: ['Arrange', 'CancelOperation'],
    body: () => ({ operation: id }),
    shown: () => ({}),
    started: true,
  }),
  detach: ({ server }) => ({
    title: `Detach ${server}`,
    about: 'The server applies its relay log and then stops replicating until it is attached again.',
    confirm: 'Detach',
    destructive: true,
    fields: [], values: {},
    ...topologyChange(() => ({ detach: { servers: [server] } })),
  }),
  attach: ({ server }) => ({
    title: `Attach ${server}`,
    about: 'The server resumes replication from its previous source.',
    confirm: 'Attach',
    fields: [], values: {},
    ...topologyChange(() => ({ attach: { servers: [server] } })),
  }),

  acknowledge: ({ recovery }) => ({
    title: recovery ? `Acknowledge recovery ${recovery}` : 'Acknowledge the recoveries of all clusters',
    about: 'Records that you have reviewed the recovery and ends its cooldown, so that the next failure is handled automatically.',
    confirm: 'Acknowledge',
    fields: [{ name: 'comment', label: 'Comment', hint: 'cause of the failure, or what was done', required: true }],
    values: { comment: '' },
    call: ['Recovery', 'Acknowledge'],
    body: ({ comment }) => ({ comment, ...recovery ? { recovery } : { all: true } }),
  }),

  downtime: ({ server }) => ({
    title: `Downtime for ${server}`,
    about: 'During a downtime, a failure of this server does not trigger automatic recovery.',
    confirm: 'Begin downtime',
    fields: [FOR, WHY],
    values: { for: '1h', why: '' },
    call: ['Operations', 'SetDowntime'],
    body: values => ({ server, for_ms: parseSpan(values.for), why: values.why }),
  }),
  downtimeEnd: ({ server }) => ({
    title: `End the downtime of ${server}`,
    about: 'A failure of this server triggers automatic recovery again.',
    confirm: 'End downtime',
    fields: [], values: {},
    call: ['Operations', 'SetDowntime'],
    body: () => ({ server, for_ms: 0 }),
  }),

  maintenance: ({ cluster, name = cluster }) => ({
    title: `Maintenance of ${name}`,
    about: 'Suspends automatic recovery of this cluster.',
    confirm: 'Begin maintenance',
    fields: [FOR, WHY],
    values: { for: '1h', why: '' },
    call: ['Operations', 'SetMaintenance'],
    body: values => ({ cluster, for_ms: parseSpan(values.for), why: values.why }),
  }),
  maintenanceEnd: ({ cluster, name = cluster }) => ({
    title: `End the maintenance of ${name}`,
    about: 'Resumes automatic recovery of this cluster.',
    confirm: 'End maintenance',
    fields: [], values: {},
    call: ['Operations', 'SetMaintenance'],
    body: () => ({ cluster, for_ms: 0 }),
  }),

  recoveries: ({ cluster = '', name = cluster, enabled }) => ({
    title: `${enabled ? 'Enable' : 'Disable'} automatic recovery ${cluster ? `for ${name}` : 'for all clusters'}`,
    about: enabled ? 'Failures are handled automatically again.' : 'No failure is handled automatically until recovery is enabled again. Manual operations remain available.',
    confirm: enabled ? 'Enable' : 'Disable',
    destructive: !enabled,
    fields: enabled ? [] : [WHY, { name: 'observe', label: 'Record what would have been done (observe mode)', kind: 'check' }],
    values: { why: '' },
    call: ['Operations', 'SetRecoveries'],
    body: values => ({ cluster, enabled, ...values }),
  }),

  rule: ({ server, rule, leftMs }) => ({
    title: `Promotion rule of ${server}`,
    about: 'Sets how strongly this server is preferred or avoided as the new primary.',
    confirm: 'Set rule',
    fields: [
      { name: 'rule', label: 'Rule', kind: 'choice', options: async () => ['must', 'prefer', 'neutral', 'prefer_not', 'must_not'].map(value => ({ value, label: value.replace('_', ' ') })) },
      { name: 'for', label: 'Duration', hint: 'leave empty for no expiry', kind: 'duration' },
    ],
    values: { rule, for: leftMs === undefined ? '' : formatSpan(leftMs) },
    call: ['Operations', 'SetPromotionRule'],
    body: values => ({ server, rule: values.rule, for_ms: parseSpan(values.for) ?? 0 }),
  }),

  confirm: ({ server }) => ({
    title: `Confirm ${server}`,
    about: 'The identity of this server changed, or it is quarantined with transactions that the cluster lacks. Confirming accepts it as a normal member again, with its current data. To replace that data, reseed it instead.',
    confirm: 'Confirm',
    destructive: true,
    fields: [], values: {},
    call: ['Topology', 'ConfirmMember'],
    body: () => ({ server }),
  }),

  discover: () => ({
    title: 'Add a cluster',
    about: 'Enter any server of the cluster. Its sources and replicas are discovered from there. Replication is not changed.',
    confirm: 'Add cluster',
    fields: [
      { name: 'address', label: 'Server', hint: 'db1.example:3306', required: true },
      { name: 'alias', label: 'Cluster name', hint: 'orders' },
      { name: 'take_over', label: 'Take over the cluster if another Quorate group manages it', kind: 'check' },
    ],
    values: { address: '', alias: '' },
    call: ['Topology', 'Discover'],
    body: values => values,
    after: answer => routeTo('cluster', answer.alias || answer.cluster),
  }),

  alias: ({ cluster, name = cluster, alias = '' }) => ({
    title: `Rename ${name}`,
    about: 'The name is shown everywhere instead of the cluster id.',
    confirm: 'Rename',
    fields: [{ name: 'alias', label: 'Name', hint: 'leave empty to remove the name' }],
    values: { alias },
    call: ['Topology', 'SetAlias'],
    body: ({ alias }) => ({ cluster, alias }),
    after: () => routeTo('cluster', cluster),
  }),

  forget: ({ cluster, name = cluster, server }) => ({
    title: `Forget ${server ?? name}`,
    about: 'Quorate stops monitoring it and no longer handles its failures. Replication is not changed.',
    confirm: 'Forget',
    destructive: true,
    fields: [], values: {},
    call: ['Topology', server ? 'ForgetServer' : 'ForgetCluster'],
    body: () => server ? { server } : { cluster },
    after: () => server ? '' : routeTo(''),
  }),

  tag: ({ target, name = target, tag = '', value = '' }) => ({
    title: `Tag ${name}`,
    about: 'Tags are for operators and scripts, and affect no decision.',
    confirm: 'Save',
    fields: [{ name: 'tag', label: 'Tag', required: true }, { name: 'tag_value', label: 'Value', hint: 'may be empty' }, { name: 'remove', label: 'Remove the tag', kind: 'check' }],
    values: { tag, tag_value: value },
    call: ['Operations', 'SetTag'],
    body: values => ({ targets: [target], ...values, ...values.remove && { tag_value: '' } }),
  }),

  policy: ({ cluster, key, value, description, isOverridden }) => ({
    title: `Change ${key} for ${cluster ?? 'all clusters'}`,
    about: cluster ? 'The value overrides that of the group for this cluster only.' : 'The change applies at once to every cluster that does not override it.',
    confirm: 'Save',
    fields: [
      { name: 'value', label: key, help: description, required: true },
      ...isOverridden ? [/** @type {Field} */ ({ name: 'unset', label: 'Remove the override, and follow the group', kind: 'check' })] : [],
    ],
    values: { value },
    call: ['Policy', cluster ? 'SetClusterPolicy' : 'SetPolicy'],
    body: ({ value, unset }) => ({ cluster, ...unset ? { unset: [key] } : { settings: [{ key, value }] } }),
    shown(answer) {
      const { settings, warnings } = /** @type {import('api').PolicyDocument} */ (answer.policy ?? answer)
      return { effects: [`${key} becomes \`${settings.find(setting => setting.key === key)?.value}\``], warnings }
    },
  }),

  leader: ({ to: node = 0 }) => ({
    title: node ? `Make node ${node} the leader` : 'Transfer leadership',
    about: 'Running recoveries continue under the new leader.',
    confirm: 'Transfer leadership',
    unchecked: true,
    fields: [], values: {},
    call: ['Nodes', 'TransferLeader'],
    body: () => ({ to: node }),
  }),
}
