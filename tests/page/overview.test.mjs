// Tests of the overview, the recovery page, the header and the command palette against a mock node.
import assert from 'node:assert/strict'
import { after, before, test } from 'node:test'
import { accessibilityViolations, launch, screenshot, visit } from './browser.mjs'
import { event, fleet, member, recovery, startMockNode } from './standin.mjs'

/** @type {import('playwright-core').Browser} */
let browser
before(async () => void (browser = await launch()))
after(() => browser.close())

/**
 * Opens a view of three mock clusters. The test fails if the page reports an error.
 * @param {import('node:test').TestContext} context @param {string} view
 * @param {(state: ReturnType<typeof fleet>) => unknown} [prepare] @param {Parameters<typeof visit>[2]} [how]
 */
async function open(context, view, prepare, how) {
  const state = fleet({ clusters: 3, servers: 3 })
  prepare?.(state)
  const node = await startMockNode(state)
  const page = await visit(browser, `${node.url}#/${view}`, how)
  context.after(async () => {
    await page.context().close()
    await node.close()
    assert.deepEqual(page.errors, [])
  })
  await page.locator('.state.live').waitFor()
  return { state, node, page }
}

test('the overview shows a failover that happened while another view was open', async context => {
  const earlier = recovery(50, { old_primary: 'db8.example:3306', acknowledged: { by: 'oncall', comment: 'seen' } })
  const { state, node, page } = await open(context, 'cluster/orders', state => state.recoveries = [earlier])
  await page.getByRole('treeitem').first().waitFor()
  state.recoveries = [recovery(60), earlier]
  state.clusters[0].blocked = true
  node.emit(event(60, { kind: 'recovery_ended', recovery: 60, text: 'the failover has ended' }))
  await page.getByText('the failover has ended').waitFor()
  await page.getByRole('link', { name: 'Clusters' }).click()
  // This reads the first rendering, because a later refresh would hide the bug.
  assert.match(await page.locator('.cluster').first().innerText(), /replaced db1\.example/)
})

test('data that cannot be refreshed is not shown as live', async context => {
  const { state, page } = await open(context, '')
  await page.getByRole('heading', { name: 'All clusters are healthy' }).waitFor()
  const listProblems = state.methods['Topology/ListProblems']
  state.methods['Topology/ListProblems'] = () => { throw { status: 429, reason: 'OVERLOADED', text: 'too many requests' } }
  await page.getByRole('alert').getByText('too many requests').waitFor()
  assert.equal(await page.locator('.state').innerText(), 'out of date')
  // Without an earlier response, the overview does not claim that there are no problems.
  await page.reload()
  await page.getByRole('heading', { name: 'This view could not be loaded' }).waitFor()
  state.methods['Topology/ListProblems'] = listProblems
  await page.getByRole('heading', { name: 'All clusters are healthy' }).waitFor()
  await page.locator('.state.live').waitFor()
})

test('local state without a leader, and an overdue response, are not shown as live', async context => {
  const { state, page } = await open(context, '')
  const listClusters = state.methods['Topology/ListClusters']
  state.methods['Topology/ListClusters'] = fields => {
    if (!fields.stale) throw { status: 503, reason: 'NO_LEADER', text: 'no leader' }
    return listClusters(fields)
  }
  await page.getByRole('alert').getByText('This node sees no leader').waitFor()
  assert.equal(await page.locator('.state').innerText(), 'out of date')
  state.methods['Topology/ListClusters'] = listClusters
  await page.locator('.state.live').waitFor()
  await page.route('**/ListProblems', () => {})
  await page.locator('.state.connecting').waitFor()
})

test('the totals and the filter cover a fleet of 2000 clusters, and a problem of a node is shown', async context => {
  const { page } = await open(context, '', state => {
    state.clusters = fleet({ clusters: 2000, servers: 5 }).clusters
    const problem = { class: 'none', server: '', nodes: [1], repair: 'nothing' }
    state.problems = [
      { ...problem, cluster: '', alias: '', code: 'NodeOverloaded', severity: 'warning', text: 'node 1 probes replicas less often' },
      ...state.clusters.slice(-100).map(({ cluster, alias }) => ({ ...problem, cluster, alias, code: 'DeadPrimary', severity: 'critical', text: 'db1 refuses connections' })),
    ]
  })
  await page.getByText('node 1 probes replicas less often').waitFor()
  assert.match(await page.locator('.totals').innerText(), /2000[^]*1900[^]*10000/)
  await screenshot(page, 'large-fleet')
  await page.locator('.filter').fill('refuses')
  await page.getByText('100 of 2000 clusters').waitFor()
})

test('the overview never calls a cluster healthy that would not fail over', async context => {
  const unready = (/** @type {string} */ severity, datacenter = '') => ({ ready: false, datacenter, obstacles: [{ reason: 'POSSIBLE_DATA_LOSS', text: 'db3 is down', fix: 'Bring it back', severity }] })
  const { state, page } = await open(context, '', state => state.clusters[0].readiness = unready('warning'))
  const headline = page.locator('.verdict').first()
  await headline.getByText('orders cannot fail over').waitFor()
  assert.match(await page.locator('#cluster-c1').innerText(), /db3 is down\. Bring it back[^]*not ready/)
  state.clusters[0].readiness = unready('info')
  await headline.getByText('orders would not fail over automatically now').waitFor()
  Object.assign(state.clusters[0], { readiness: state.clusters[1].readiness, datacenter_readiness: unready('warning', 'east') })
  await headline.getByText('whole datacenter were lost').waitFor()
  await page.locator('#cluster-c1').getByText('not without east').waitFor()
})

test('the overview shows the figures of each cluster, the totals and the nodes', async context => {
  const { state, page } = await open(context, '', state => {
    state.clusters[0].durability = 'semi_sync'
    state.figures.c1 = { worst_lag_s: 42, datacenters: ['east', 'west'], unhealthy_members: 1 }
    state.recoveries = [recovery(60, { data_loss: { verdict: 'lost', text: '', transactions: 1 }, started_unix_ms: Date.now() - 3 * 3600_000 })]
    state.group.nodes[2].role = 'NODE_ROLE_UNREACHABLE'
  })
  const text = async (/** @type {string} */ selector) => (await page.locator(selector).innerText()).replace(/\s+/g, ' ')
  assert.match(await text('#cluster-c1'), /semi-sync .*42 s .*3 1 unhealthy .*east, west .*3 h ago, data lost \d{4}-\d\d-\d\d \d\d:\d\d:\d\d \w+/)
  assert.match(await text('.totals'), /Clusters 3 .*Servers 9 1 unhealthy .*1 of 3 .*42 s in orders Failovers in 24 h 1 .*Nodes 2 of 3 1 unreachable/)
  await page.getByRole('banner').getByText('oncall').waitFor()
  assert.match(await text('.top'), /Quorate Group production .* oncall admin/)
  state.figures.c1 = { worst_lag_s: 1 }
  await page.locator('#cluster-c1').getByText('1 s', { exact: true }).waitFor()
  assert.match(await page.locator('#cluster-c1 .sparkline').textContent() ?? '', /Peak of 42 s/)
})

test('a recovery says what was lost, how long writes were down and what is left to do', async context => {
  const loss = (/** @type {string} */ verdict, transactions = 0) => ({ data_loss: { verdict, text: 'the evidence', transactions } })
  const missed = { outage_began_unix_ms: 1000 }, task = { level: 'bad', text: 'Reseed db1.example:3306', server: member(1).address, acknowledge: 0 }
  /** @type {[object, object, RegExp][]} */
  const cases = [
    [{}, {}, /lost\? Unknown No loss was seen.* down\? At least 74 ms .* do\? Nothing/],
    [{ ...loss('none'), started_unix_ms: 1100 }, { ...missed, outage_start_known: true }, /lost\? No acknowledged write was lost The evidence.* down\? About 174 ms/],
    [{ ...loss('lost', 20), started_unix_ms: 1100 }, { ...missed, tasks: [task] }, /lost\? Yes, at least 20 transactions.* down\? At least 174 ms .* do\? 1 task Reseed db1/],
    [{ kind: 'KIND_SWITCHOVER', steps: recovery(0).steps.map(step => step.step === 'fence' ? { ...step, step: 'make_read_only' } : step) }, {}, /down\? 72 ms From/],
    [{ state: 'RECOVERY_STATE_FAILED' }, {}, /down\? Unknown/],
    [{ ...loss('pending'), state: 'RECOVERY_STATE_RUNNING', phase: 'PHASE_STARTED' }, {}, /lost\? Not known yet .* down\? Not known yet .* do\? Wait/],
  ]
  const { state, node, page } = await open(context, '', state => state.recoveries = cases.map(([overrides], index) => recovery(index + 1, overrides)))
  for (const [index, [, around, expected]] of cases.entries()) {
    state.context = around
    await page.goto(`${node.url}#/recovery/${index + 1}`)
    await page.getByText(`${index + 1} of orders`).waitFor()
    await page.getByText('Checking the servers').waitFor({ state: 'detached' })
    assert.match((await page.locator('.outcomes').innerText()).replace(/\s+/g, ' '), expected)
  }
})

test('the overview loads only its own modules, and keeps what is typed while the palette loads', async context => {
  const { page } = await open(context, '')
  await page.locator('.cluster').first().waitFor()
  const { loaded, linked } = await page.evaluate(() => ({
    loaded: performance.getEntriesByType('resource').map(entry => entry.name).filter(name => name.endsWith('.js')),
    linked: [...document.querySelectorAll('script[src], link[rel=modulepreload]')].map(tag => new URL(tag.getAttribute('src') ?? tag.getAttribute('href') ?? '', location.href).href),
  }))
  assert.deepEqual(loaded.sort(), linked.sort())

  // The route is installed before the page loads, so that it cannot miss the request.
  /** @type {(route: import('playwright-core').Route) => void} */
  let hold = () => {}
  /** @type {Promise<import('playwright-core').Route>} */
  const held = new Promise(resolve => hold = resolve)
  await page.route('**/views.js', hold)
  await page.reload()
  await page.locator('.cluster').first().waitFor()
  await page.keyboard.press('/')
  const request = await held
  await page.keyboard.type('shop')
  await request.continue()
  assert.equal(await page.getByRole('combobox').inputValue(), 'shop')
  await page.getByRole('option', { name: 'shop3' }).waitFor()
  await page.keyboard.type('2')
  assert.equal(await page.getByRole('combobox').inputValue(), 'shop2')
})

test('a view that could not be loaded appears once the node is back', async context => {
  const { state, node, page } = await open(context, '')
  await node.close()
  await page.getByRole('alert').getByText('No connection to this node').waitFor()
  await Promise.all([page.waitForEvent('requestfailed', request => request.url().endsWith('/views.js')), page.getByRole('link', { name: 'Policy' }).click()])
  const restarted = await startMockNode(state, { port: node.port })
  context.after(() => restarted.close())
  await page.getByRole('heading', { name: 'Policy' }).waitFor()
})

test('routine events are folded away, and backticks become code', async context => {
  const routine = 'node 2 reports the primary as healthy'
  const { node, page } = await open(context, 'cluster/orders', state => state.events = [event(1, { text: 'set `lag_s` to 5' }), event(2, { kind: 'verdict', text: routine, routine: true })])
  await page.locator('.event code').getByText('lag_s').waitFor()
  assert.equal(await page.getByText(routine).count(), 0)
  await page.getByRole('button', { name: 'Show 1 routine event' }).click()
  await page.getByText(routine).waitFor()
  await page.goto(`${node.url}#/audit`)
  await page.getByText('1 of the latest 2 events').waitFor()
  await page.getByLabel('Show routine events').check()
  await page.getByText(routine).waitFor()
})

test('policy keys are described, and can be found by their description', async context => {
  const { page } = await open(context, 'policy')
  await page.getByRole('searchbox').fill('unresponsive')
  await page.getByText('block_for_ms').waitFor({ state: 'detached' })
  assert.match(await page.locator('.setting').innerText(), /^silence_ms\s+How long a primary must be unresponsive/)
})

test('the views are accessible and fit a phone in dark mode', async context => {
  const prepare = (/** @type {ReturnType<typeof fleet>} */ state) => state.recoveries = [recovery(7, { lost: '0c1a7a5e-0000-0000-0000-000000000001:560-567' })]
  const { node, page } = await open(context, '', prepare, { phone: true, dark: true })
  for (const [view, selector] of [['', '.totals'], ['recovery/7', '.outcomes'], ['recoveries', '.event'], ['policy', '.setting'], ['nodes', '.node'], ['audit', '.audit']]) {
    await page.goto(`${node.url}#/${view}`)
    await page.locator(selector).first().waitFor()
    assert.ok(await page.evaluate(() => document.documentElement.scrollWidth <= innerWidth), `${view} is too wide`)
    assert.deepEqual(await accessibilityViolations(page), [], view)
  }
})
