// Regenerates the screenshots in docs/images from a mock node with sample data: `npm run screenshots`.
// They look best with the fonts Inter and JetBrains Mono installed. If pngquant is installed, it compresses them.
import { spawnSync } from 'node:child_process'
import { mkdirSync, statSync } from 'node:fs'
import { launch } from './browser.mjs'
import { event, fleet, member, recovery, startMockNode } from './standin.mjs'

const folder = new URL('../../docs/images/', import.meta.url).pathname
const MAX_BYTES = 120_000
const WIDTH = 1280
const NOW = Date.parse('2026-03-14T09:30:00Z'), MINUTE = 60_000
/** The lag of one cluster over the last minutes, in seconds. */
const RISING_LAG = [0, 0, 1, 0, 2, 5, 9, 8, 14, 22, 19, 27, 31, 34]

/** Returns a small fleet in which one cluster has just failed over and another lags. */
function sampleFleet() {
  const state = fleet({ clusters: 6 })
  const clusters = [['orders', 6], ['analytics', 8], ['accounts', 3], ['billing', 5], ['catalog', 12], ['sessions', 3]]
  clusters.forEach(([alias, members], index) => Object.assign(state.clusters[index], {
    alias, members, primary: `${alias}-db1.example:3306`, durability: alias === 'analytics' || alias === 'sessions' ? 'async' : 'semi_sync',
  }))
  const cooldown = { reason: 'CLUSTER_BLOCKED', severity: 'info', text: 'the cluster is in a cooldown after recovery 1815', fix: '' }
  Object.assign(state.clusters[0], {
    primary: 'db2.example:3306', primary_epoch: 2, blocked: true, readiness: { ready: false, obstacles: [cooldown], datacenter: '' },
  })
  state.figures = { c1: { unhealthy_members: 1 }, c3: { datacenters: ['north', 'south'] }, c6: { datacenters: ['north'] } }
  state.context = {
    outage_began_unix_ms: NOW - 4 * MINUTE - 12, outage_start_known: true,
    tasks: [
      { level: 'warn', text: 'Bring db1.example:3306 back, or forget it. It is fenced as soon as it responds', server: member(1).address },
      { level: 'warn', text: 'Acknowledge recovery 1815. Otherwise automatic failover stays blocked for another 26m', acknowledge: 1815 },
    ],
  }
  state.problems = [{ cluster: 'c2', alias: 'analytics', severity: 'warning', text: 'analytics-db7.example:3306 lags by 34 s' }]
  state.recoveries = [
    recovery(1815, { semi_sync_acks: 1, started_unix_ms: NOW - 4 * MINUTE, data_loss: { verdict: 'none', text: 'semi-sync protected each commit, assuming that db1.example:3306 was not shut down while commits waited' } }),
    recovery(920, { cluster: 'c4', alias: 'billing', started_unix_ms: NOW - 17_431 * MINUTE + 13_000, acknowledged: { by: 'oncall', comment: 'a failed disk' } }),
  ]

  /** @param {number} number @param {string} datacenter @param {number} source @param {object} live @param {object} [overrides] */
  const replica = (number, datacenter, source, live, overrides) =>
    member(number, { datacenter, source: member(source).address, source_server: member(source).server, depth: source === 2 ? 1 : 2, live: { ...member(number).live, ...live }, ...overrides })
  const root = { source: '', source_server: '', depth: 0 }
  const primary = member(2, { ...root, role: 'ROLE_PRIMARY', datacenter: 'north', live: { ...member(1).live, semi_sync_source: true } })
  state.members = [
    primary,
    replica(3, 'south', 2, { semi_sync_replica: true }),
    replica(4, 'west', 2, {}, { role: 'ROLE_INTERMEDIATE' }),
    replica(5, 'west', 4, { lag_s: 14 }, { status: 'lag', health: { level: 'warn', text: 'lagging' } }),
    replica(6, 'west', 4, {}),
    member(1, { ...root, role: 'ROLE_DETACHED', datacenter: 'north', state: 'MEMBER_STATE_REPLACED', status: 'invalid', health: { level: 'bad', text: 'unreachable, fence pending' }, last_attempt: 'connection refused', live: { ...member(1).live, fresh: false } }),
  ]
  const getCluster = state.methods['Topology/GetCluster']
  state.methods['Topology/GetCluster'] = fields => ({
    ...getCluster(fields), primary_server: primary.server, blocks: [{ recovery: 1815, left_ms: 26 * MINUTE }],
    durability: { mode: 'semi_sync', acks: 1, ackers: [member(3).address], why: '', may_start_writable: [] },
  })
  return state
}

/** @param {import('playwright-core').Page} page @param {string} name @param {string} last The selector of the last element in the picture. */
async function save(page, name, last) {
  const path = `${folder}${name}.png`
  await page.locator('.state.live').waitFor()
  const box = await page.locator(last).boundingBox()
  if (!box) throw new Error(`${last} is not visible`)
  await page.screenshot({ path, animations: 'disabled', clip: { x: 0, y: 0, width: WIDTH, height: Math.ceil(box.y + box.height) + 8 } })
  spawnSync('pngquant', ['--force', '--strip', '--nofs', '--output', path, path])
  const { size } = statSync(path)
  console.log(`${path}: ${size} bytes`)
  if (size > MAX_BYTES) throw new Error(`${name}.png is larger than ${MAX_BYTES} bytes; install pngquant`)
}

const state = sampleFleet()
const [node, browser] = await Promise.all([startMockNode(state), launch()])
try {
  mkdirSync(folder, { recursive: true })
  const page = await browser.newPage({ viewport: { width: WIDTH, height: 1200 }, timezoneId: 'UTC', reducedMotion: 'reduce' })
  for (const [index, seconds] of RISING_LAG.entries()) {
    await page.clock.setFixedTime(NOW - 10_000 * (RISING_LAG.length - 1 - index))
    state.figures.c1 = { worst_lag_s: Math.min(14, index + 1), unhealthy_members: 2 }
    state.figures.c2 = { worst_lag_s: seconds, unhealthy_members: 1 }
    state.figures.c5 = { worst_lag_s: index % 5 === 2 ? 1 : 0 }
    if (index === 0) await page.goto(node.url)
    await page.locator('.state.live').waitFor()
    node.emit(event(100 + index))
    await page.locator('#cluster-c1').getByText(`${Math.min(14, index + 1)} s`, { exact: true }).waitFor()
  }
  await save(page, 'overview', '.fleet')

  await page.goto(`${node.url}#/recovery/1815`)
  await page.getByText('2 tasks').waitFor()
  await save(page, 'recovery', '.steps')

  await page.goto(`${node.url}#/cluster/orders`)
  await page.getByRole('link', { name: 'View details' }).waitFor()
  await save(page, 'topology', '.graph')
} finally {
  await Promise.all([browser.close(), node.close()])
}
