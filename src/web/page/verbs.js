// The CLI subcommands that the command palette accepts. Read-only commands open a view; the others open a
// dialog.

import { ask } from './dialog.js'
import { operations } from './operations.js'
import { go, to } from './routes.js'

/** @import { Values } from './operations.js' */
/** @typedef {{ words: string[], options: Values }} Said */
/** @typedef {{ name: string, takes?: 'cluster' | 'server', form: string, about: string, run: (said: Said) => void }} Verb */

/** @param {string} operation @param {(said: Said) => Values} about */
const asks = (operation, about) => (/** @type {Said} */ said) => ask(operations[operation]({ ...said.options, ...about(said) }))
/** @param {(said: Said) => string} href */
const goes = href => (/** @type {Said} */ said) => go(href(said))

/** @type {Verb[]} */
export const verbs = [
  { name: 'clusters', form: '', about: 'list all clusters', run: goes(() => to('')) },
  { name: 'topology', takes: 'cluster', form: 'CLUSTER', about: 'show the replication tree of a cluster', run: goes(({ words: [cluster] }) => to('cluster', cluster)) },
  { name: 'plan', takes: 'cluster', form: 'CLUSTER', about: 'show what would happen if the primary failed now', run: goes(({ words: [cluster] }) => to('plan', cluster)) },
  { name: 'explain', takes: 'cluster', form: 'CLUSTER', about: 'show the node verdicts and what would prevent a recovery', run: goes(({ words: [cluster] }) => to('plan', cluster)) },
  { name: 'recoveries', form: '', about: 'list failovers and switchovers', run: goes(() => to('recoveries')) },
  { name: 'recovery', form: 'ID', about: 'show the details of a recovery', run: goes(({ words: [id] }) => to('recovery', id)) },
  { name: 'events', form: '[WORDS]', about: 'search the audit log', run: goes(({ words }) => to('audit', words.join(' '))) },
  { name: 'switchover', takes: 'cluster', form: 'CLUSTER [--to SERVER] [--kill-writers]', about: 'replace a healthy primary', run: asks('switchover', ({ words: [cluster] }) => ({ cluster })) },
  { name: 'failover', takes: 'cluster', form: 'CLUSTER [--to SERVER] [--waive RULE]', about: 'force a failover of a dead primary', run: asks('failover', ({ words: [cluster], options }) => ({ cluster, waive: [options.waive ?? []].flat() })) },
  { name: 'move', takes: 'server', form: 'SERVER ... --below SERVER', about: 'change the replication source of servers', run: asks('move', ({ words: servers }) => ({ servers, cluster: servers[0] })) },
  { name: 'swap', takes: 'server', form: 'SERVER', about: 'swap a server with its source', run: asks('swap', ({ words: [server] }) => ({ server })) },
  { name: 'regroup', takes: 'server', form: 'SERVER', about: 'make the best replica of a server the source of the others', run: asks('regroup', ({ words: [server] }) => ({ server })) },
  { name: 'drain', takes: 'server', form: 'SERVER ... [--for 1h] [--why TEXT]', about: 'take servers out of service', run: asks('drain', ({ words: servers }) => ({ servers })) },
  { name: 'return', takes: 'server', form: 'SERVER ... | --datacenter DC', about: 'return drained servers to service', run: said => asks(said.options.datacenter ? 'refill' : 'return', ({ words: servers }) => ({ servers }))(said) },
  { name: 'evacuate', form: '[--datacenter DC] [--for 1h] [--why TEXT]', about: 'drain all servers of a datacenter', run: asks('evacuate', () => ({})) },
  { name: 'semi-sync', takes: 'cluster', form: 'on | off CLUSTER [--acks N]', about: 'enable or disable semi-sync replication', run: semiSync },
  { name: 'detach', takes: 'server', form: 'SERVER', about: 'detach a replica from its source', run: asks('detach', ({ words: [server] }) => ({ server })) },
  { name: 'attach', takes: 'server', form: 'SERVER', about: 'resume replication of a detached replica', run: asks('attach', ({ words: [server] }) => ({ server })) },
  { name: 'ack', form: 'RECOVERY | --cluster CLUSTER | --all [--comment TEXT]', about: 'acknowledge recoveries', run: asks('acknowledge', ({ words: [recovery] }) => recovery ? { recovery: Number(recovery) } : {}) },
  { name: 'downtime', takes: 'server', form: 'SERVER [--for 1h] [--why TEXT] [--end]', about: 'ignore failures of a server for a while', run: said => asks(said.options.end ? 'downtimeEnd' : 'downtime', ({ words: [server] }) => ({ server }))(said) },
  { name: 'maintenance', takes: 'cluster', form: 'CLUSTER [--for 1h] [--why TEXT] [--end]', about: 'suspend automatic recovery of a cluster', run: said => asks(said.options.end ? 'maintenanceEnd' : 'maintenance', ({ words: [cluster] }) => ({ cluster }))(said) },
  { name: 'recoveries-enabled', form: 'on | off [--cluster CLUSTER] [--why TEXT]', about: 'enable or disable automatic recovery', run: asks('recoveries', ({ words: [state] }) => ({ enabled: state !== 'off' })) },
  { name: 'promotion-rule', takes: 'server', form: 'SERVER prefer | must-not | ... [--for 1h]', about: 'prefer or avoid a server as primary', run: asks('rule', ({ words: [server, rule] }) => ({ server, rule: rule?.replace('-', '_') })) },
  { name: 'confirm', takes: 'server', form: 'SERVER', about: 'confirm a changed or quarantined server', run: asks('confirm', ({ words: [server] }) => ({ server })) },
  { name: 'discover', form: 'ADDRESS [--alias NAME]', about: 'add a cluster', run: asks('discover', ({ words: [address] }) => ({ address })) },
  { name: 'alias', takes: 'cluster', form: 'CLUSTER NAME', about: 'name a cluster', run: asks('alias', ({ words: [cluster, alias] }) => ({ cluster, alias })) },
  { name: 'forget', takes: 'cluster', form: 'CLUSTER | --server SERVER', about: 'stop monitoring a cluster or server', run: asks('forget', ({ words: [cluster] }) => ({ cluster })) },
  { name: 'policy', form: '[KEY=VALUE ...]', about: 'show or change the policy', run: policy },
  { name: 'nodes', form: '', about: 'show the nodes of the group', run: goes(() => to('nodes')) },
]

/** @param {Said} said */
function semiSync({ words, options }) {
  const cluster = words.find(word => !['on', 'off'].includes(word))
  ask(operations.semiSync({ cluster, acks: words.includes('off') ? '0' : options.acks ?? '1' }))
}

/** Handles `policy`, `policy get` and `policy set KEY=VALUE`. @param {Said} said */
function policy({ words }) {
  const settings = words.filter(word => word.includes('=')).map(word => ({ key: word.split('=')[0], value: word.slice(word.indexOf('=') + 1) }))
  if (settings.length) ask(operations.policy({ settings }))
  else go(to('policy'))
}

/** Options that take no value. */
const FLAGS = ['end', 'all', 'kill_writers', 'take_over']

/** Splits a command line into subcommand, arguments and options, with shell-style quoting. @param {string} text @returns {{ verb: string } & Said} */
export function parse(text) {
  const parts = [...text.matchAll(/'([^']*)'?|"([^"]*)"?|([^\s'"]+(?:"[^"]*"|'[^']*')?)/g)].map(found => found[1] ?? found[2] ?? found[3].replace(/["']/g, ''))
  if (parts[0] === 'quorate') parts.shift()
  /** @type {string[]} */
  const words = []
  /** @type {Values} */
  const options = {}
  while (parts.length) {
    const part = parts.shift() ?? ''
    if (!part.startsWith('--')) {
      words.push(part)
      continue
    }
    const [name, own] = part.slice(2).split('=')
    const key = name.replaceAll('-', '_')
    const value = FLAGS.includes(key) ? true : own ?? parts.shift() ?? ''
    options[key] = key in options ? [options[key], value].flat() : value
  }
  return { verb: words.shift() ?? '', words, options }
}
