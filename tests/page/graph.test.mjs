// Tests of the topology graph and list against a mock node.
import assert from 'node:assert/strict'
import { after, before, test } from 'node:test'
import { accessibilityViolations, cpuTimer, launch, screenshot, visit } from './browser.mjs'
import { event, fleet, member, startMockNode } from './standin.mjs'

/** The time budget of one frame at 60 frames per second. */
const FRAME_MS = 1000 / 60

/** @type {import('playwright-core').Browser} */
let browser
before(async () => void (browser = await launch()))
after(() => browser.close())

const address = (/** @type {number} */ number) => member(number).address
const below = (/** @type {number} */ number, depth = 2) => ({ depth, source_server: member(number).server, source: address(number) })
const ROOT = { depth: 0, source: '', source_server: '' }
const health = (/** @type {string} */ level, /** @type {string} */ text) => ({ health: { level, text } })

/** @param {number} number @param {object} overrides @param {object} [probe] */
const server = (number, overrides, probe = {}) => member(number, { ...overrides, live: { ...member(number).live, ...probe } })

/** Returns a cluster with every kind of link, and two former primaries. */
const troubled = () => [
  server(1, {}, { semi_sync_source: true }),
  server(2, { role: 'ROLE_INTERMEDIATE' }, { semi_sync_replica: true }),
  server(5, { ...below(2), status: 'lag', ...health('warn', 'lagging') }, { lag_s: 340 }),
  server(8, { ...below(2), status: 'nonreplicating', ...health('bad', 'not replicating') }, { applier_running: false, applier_error: '1062: Duplicate entry', lag_s: undefined }),
  server(3, { status: 'invalid', ...health('bad', 'unreachable') }, { fresh: false }),
  server(4, {}),
  server(6, { ...ROOT, role: 'ROLE_DETACHED', status: 'invalid', state: 'MEMBER_STATE_REPLACED', standing_order: 'waiting', ...health('bad', 'unreachable, fence pending') }, { fresh: false }),
  server(7, { ...ROOT, role: 'ROLE_DETACHED', state: 'MEMBER_STATE_QUARANTINED', standing_order: 'quarantined', ...health('bad', 'quarantined') }, { receiver: '', gtid_ahead: 'a:1-8' }),
]

/** @param {string} text */
const problem = text => ({ cluster: 'c1', alias: 'orders', code: 'DeadPrimary', class: 'primary', severity: 'critical', server: '', text, nodes: [1, 2], repair: 'replace_primary' })

/**
 * Opens the view of a cluster, and closes it when the test ends.
 * @param {import('node:test').TestContext} context @param {number | any[]} servers @param {Parameters<typeof visit>[2]} [device]
 */
async function openCluster(context, servers, device) {
  const state = fleet({ clusters: 1, servers: typeof servers === 'number' ? servers : 1 })
  if (Array.isArray(servers)) state.members = servers
  const node = await startMockNode(state)
  context.after(() => node.close())
  const page = await visit(browser, `${node.url}#/cluster/orders`, device)
  context.after(() => page.context().close())
  await page.getByRole('treeitem').first().waitFor()
  const item = (/** @type {number} */ number) => page.locator(`[role=treeitem][data-address="${address(number)}"]`)
  const box = async (/** @type {number} */ number) => await item(number).boundingBox() ?? assert.fail(`server ${number} is not shown`)
  const pointAt = async (/** @type {number} */ number) => {
    const { x, y, height } = await box(number)
    await page.mouse.move(x + 60, y + height / 2, { steps: 3 })
  }
  return { state, node, page, item, box, pointAt, dialog: page.getByRole('dialog') }
}

test('cards and edges name their state in words, and each state once', async context => {
  const { page, item } = await openCluster(context, troubled())
  assert.deepEqual(await page.locator('.server-health').allInnerTexts(),
    ['healthy', 'healthy', 'lagging', 'not replicating', 'unreachable', 'healthy', 'unreachable, fence pending', 'quarantined'])
  const edges = await page.locator('.edges .edge').evaluateAll(all => all.map(edge => ['data-source', 'data-replica', 'class'].map(name => edge.getAttribute(name))))
  assert.deepEqual(edges, [
    [address(1), address(2), 'edge link-ok link-semi-sync'], [address(2), address(5), 'edge link-lagging'], [address(2), address(8), 'edge link-broken'],
    [address(1), address(3), 'edge link-unknown'], [address(1), address(4), 'edge link-ok'],
  ])
  assert.match(await item(2).innerText(), /0 s\s+semi-sync/)
  assert.match(await item(5).innerText(), /6 min/)
  assert.match(await item(8).innerText(), /SQL error/)
  assert.doesNotMatch(await item(3).innerText(), /0 s/, 'the lag of an unreachable server is not known')
  assert.deepEqual(page.errors, [])
})

test('each card lies in the lane of its datacenter, overlaps no other, and shows its whole name', async context => {
  const members = fleet({ servers: 35 }).members
  members[2].address = 'orders-replica-03.eu-central-1.internal.example:3306'
  const { page } = await openCluster(context, members)
  const measure = (/** @type {string} */ selector) => page.locator(selector).evaluateAll(all => all.map(element => {
    const { top, bottom, left, right } = element.getBoundingClientRect(), name = element.querySelector('.name, strong')
    return { top, bottom, left, right, name: name?.textContent, clipped: !name || name.scrollWidth > name.clientWidth }
  }))
  const [cards, lanes] = [await measure('.server-card'), await measure('.lane')]
  assert.equal(cards.length, members.length)
  for (const [index, card] of cards.entries()) {
    assert.equal(lanes.find(lane => lane.top < card.top && card.bottom < lane.bottom)?.name, members[index].datacenter)
    assert.deepEqual(cards.filter(other => other.left < card.right && card.left < other.right && other.top < card.bottom && card.top < other.bottom), [card])
    assert.ok(!card.clipped, `${card.name} is cut off`)
  }
})

for (const view of ['Graph', 'List']) {
  test(`${view}: nothing moves during a drag, and a drop opens the plan`, async context => {
    const { state, node, page, item, box, pointAt, dialog } = await openCluster(context, 4)
    await page.getByRole('button', { name: view, exact: true }).click()
    await item(2).hover()
    const positions = () => Promise.all([1, 2, 3, 4].map(box))
    const before = await positions()
    await page.mouse.down()
    await pointAt(4)
    await page.getByText(`Move ${address(2)} below ${address(4)}`).waitFor()
    state.members = [member(1), member(3, { role: 'ROLE_INTERMEDIATE' }), member(4, below(3)), member(2)]
    state.problems = [problem('a new problem')]
    node.emit(event(100))
    // The first response may predate the change, and the third request starts only after the page has handled the second.
    for (let reads = 0; reads < 3; reads++) await page.waitForResponse(/GetCluster/)
    assert.deepEqual(await positions(), before)
    await page.mouse.up()
    await dialog.getByRole('heading', { name: `Move ${address(2)}` }).waitFor()
    assert.equal(await dialog.getByRole('combobox').inputValue(), address(4))
    await page.getByText('a new problem').waitFor()
    assert.deepEqual(page.errors, [])
  })
}

test('a connection banner moves nothing during a drag', async context => {
  const { node, page, item, box, pointAt } = await openCluster(context, 4)
  await page.locator('.state.live').waitFor()
  await item(4).hover()
  const before = await box(1)
  await page.mouse.down()
  await pointAt(1)
  await node.close()
  await page.getByRole('alert').getByText('No connection to this node').waitFor()
  assert.deepEqual(await box(1), before)
})

test('a replica can be dropped on the promotion target, and Escape cancels a drag', async context => {
  const { page, item, box, pointAt, dialog } = await openCluster(context, 4)
  await item(4).hover()
  await page.mouse.down()
  await pointAt(1)
  await page.keyboard.press('Escape')
  await page.locator('.drag-ghost').waitFor({ state: 'detached' })
  await pointAt(4)
  await page.mouse.up()
  assert.match(page.url(), /#\/cluster\/orders$/)
  assert.equal(await dialog.count(), 0)

  await page.mouse.down()
  await page.mouse.move((await box(4)).x, 400, { steps: 3 })
  await page.getByText('Drop here to promote').hover()
  await page.mouse.up()
  await dialog.getByRole('heading', { name: 'Switch over orders' }).waitFor()
  assert.equal(await dialog.getByRole('combobox').inputValue(), address(4))
})

test('servers can be selected, moved, promoted and opened with the keyboard', async context => {
  const { page, dialog } = await openCluster(context, 4)
  const press = async (/** @type {string[]} */ ...keys) => {
    for (const key of keys) await page.getByRole('tree').press(key)
  }
  const cancel = async () => {
    await dialog.getByRole('button', { name: 'Cancel' }).click()
    await page.locator('dialog[aria-labelledby=question]').waitFor({ state: 'detached' })
  }
  // Server 4 shares the primary's datacenter, so it is the top card of the second column.
  await press('ArrowRight', 'p')
  assert.equal(await dialog.getByRole('combobox').inputValue(), address(4))
  await cancel()
  await press('Space', 'ArrowDown', 'Space', 'm')
  await dialog.getByRole('heading', { name: 'Move 2 servers' }).waitFor()
  await cancel()
  await press('Escape', 'ArrowLeft', 'Enter')
  await page.getByRole('heading', { name: address(1) }).waitFor()
})

test('a large cluster opens as a list with headings, and its graph stays within the frame budget', async context => {
  const { state, node, page } = await openCluster(context, 500)
  assert.deepEqual(await page.locator('.server-headings > *').allInnerTexts(), ['Server', 'Health', 'Role', 'Replication', 'Lag', 'Datacenter', 'Version'])
  await page.getByRole('button', { name: 'Graph', exact: true }).click()
  await page.reload()
  await page.locator('.server-card').first().waitFor()
  const spent = await cpuTimer(page), frames = 100
  for (let step = 0; step < 10; step++) {
    state.members[20 + step].live.lag_s = 5
    node.emit(event(100 + step))
    await page.evaluate(async frames => {
      for (let frame = 0; frame < frames; frame++) {
        scrollBy(0, 40)
        await new Promise(requestAnimationFrame)
      }
    }, frames / 10)
  }
  const each = await spent() / frames
  console.log(`${each.toFixed(1)} ms of CPU time per frame`)
  assert.ok(each < FRAME_MS, `${each} ms per frame`)
  assert.ok(await page.getByRole('treeitem').count() < 100)
  await page.getByRole('tree').press('ArrowRight')
  await page.getByRole('tree').press('End')
  await page.waitForFunction(() => {
    const top = document.querySelector('.server.active')?.getBoundingClientRect().top ?? -1
    return scrollY > 10_000 && top > 0 && top < innerHeight
  })
  assert.deepEqual(page.errors, [])
})

for (const phone of [false, true]) {
  test(`both views are accessible and fit the window on a ${phone ? 'phone' : 'desktop'}`, async context => {
    const { state, node, page } = await openCluster(context, troubled(), { phone })
    assert.equal(await page.getByRole('button', { pressed: true }).innerText(), phone ? 'List' : 'Graph')
    state.problems = [problem('run `quorate plan orders`')]
    node.emit(event(100))
    await page.locator('.problem-card strong code').getByText('quorate plan orders', { exact: true }).waitFor()
    for (const view of ['Graph', 'List']) {
      await page.getByRole('button', { name: view, exact: true }).click()
      await screenshot(page, `topology-${view.toLowerCase()}${phone ? '-phone' : ''}`)
      assert.ok(await page.locator('.server .health-icon path').first().isVisible(), view)
      assert.ok(await page.evaluate(() => document.documentElement.scrollWidth <= innerWidth), view)
      assert.deepEqual(await accessibilityViolations(page), [], view)
      await page.emulateMedia({ colorScheme: 'dark' })
      assert.deepEqual(await accessibilityViolations(page, ['color-contrast']), [], `${view}, dark`)
      await page.emulateMedia({ colorScheme: 'light' })
    }
    assert.deepEqual(page.errors, [])
  })
}
