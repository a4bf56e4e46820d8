// Tests that the web UI offers only what the caller's role allows, against the mock node.
import assert from 'node:assert/strict'
import { after, before, test } from 'node:test'
import { launch, screenshot, visitMock } from './browser.mjs'
import { member, recovery, runningReseed } from './standin.mjs'

/** @type {import('playwright-core').Browser} */
let browser
before(async () => void (browser = await launch()))
after(() => browser.close())

const caller = (/** @type {string} */ role, /** @type {string[]} */ ...operator_of) => ({ name: 'anna', role, operator_of })

test('each role sees exactly the buttons that it may use', async context => {
  const { state, page, show } = await visitMock(browser, context)
  state.recoveries = [recovery(2), recovery(1)]
  state.members[2] = member(3, { standing_order: 'reseeding' })
  state.reseeds = [runningReseed()]
  state.events = []
  const getCluster = state.methods['Topology/GetCluster'], suspension = { by: 'bert', why: 'an upgrade', left_ms: 60000, enabled: false }
  state.methods['Topology/GetCluster'] = request => ({ ...getCluster(request), recoveries: suspension, maintenance: suspension })
  const views = {
    '': '.cluster', 'cluster/orders': '.recovery-card + .recovery-card', 'server/orders/db3.example:3306': 'progress',
    'recoveries': '.event', 'recovery/1': '.outcomes', 'policy': '.setting', 'nodes': '.node',
  }
  const ofAnother = ['Evacuate a datacenter']
  const ofOrders = [...ofAnother, 'Semi-sync', 'Switch over', 'Force failover', 'Acknowledge', 'Cancel reseed', 'Enable', 'End maintenance', 'Drain', 'Downtime', 'Promotion rule', 'Forget', 'Tag', 'Rename']
  const ofAll = [...ofOrders, 'Acknowledge all 2']
  /** @type {[object, string[]][]} */
  const cases = [
    [caller('viewer'), []], [caller('viewer', 'c2', 'order'), ofAnother], [caller('viewer', 'ord*'), ofOrders],
    [caller('operator'), ofAll], [caller('admin'), [...ofAll, 'Add a cluster', 'Change', 'Make leader']],
  ]
  for (const [user, expected] of cases) {
    state.caller = user
    await show('', '.cluster')
    const buttons = []
    for (const [view, selector] of Object.entries(views)) {
      await page.evaluate(view => location.hash = `#/${view}`, view)
      if (view.startsWith('server')) await page.locator('.server-properties').waitFor()
      if (view === 'recoveries') await page.getByRole('heading', { name: 'Recoveries' }).waitFor()
      await page.locator(selector).first().waitFor()
      buttons.push(...await page.locator('main button:not([aria-pressed])').allInnerTexts())
      if (!expected.length) await screenshot(page, `viewer-${view.split('/')[0] || 'overview'}`)
    }
    assert.deepEqual(new Set(buttons), new Set(expected), JSON.stringify(user))
  }
})

test('a viewer can open a server, but cannot drag, select, move or promote it', async context => {
  const { state, page, show } = await visitMock(browser, context)
  state.caller = caller('viewer')
  await show('cluster/orders', '.server')
  await page.getByRole('treeitem').nth(1).hover()
  await page.mouse.down()
  await page.getByRole('treeitem').nth(2).hover()
  assert.equal(await page.locator('.drag-ghost').count(), 0)
  await page.mouse.up()
  for (const key of ['ArrowRight', 'Space', 'm', 'p']) await page.getByRole('tree').press(key)
  assert.equal(await page.locator('dialog, .topology-selection').count(), 0)
  await page.keyboard.press('Enter')
  await page.locator('.server-properties').waitFor()
})

test('the palette offers only the actions that the role allows', async context => {
  const { state, page, show } = await visitMock(browser, context)
  const reads = ['plan orders', 'policy']
  const ofShop = [...reads, 'evacuate']
  const ofAll = [...ofShop, 'switchover orders', 'drain db2', 'acknowledge all', 'disable all']
  const all = [...ofAll, 'add cluster', 'forget orders']
  /** @type {[object, string[]][]} */
  const cases = [[caller('viewer'), reads], [caller('viewer', 'shop*'), ofShop], [caller('operator'), ofAll], [caller('admin'), all]]
  for (const [user, expected] of cases) {
    state.caller = user
    await show('cluster/orders', '.server')
    await page.keyboard.type('/shop')
    await page.getByRole('option', { name: 'shop2' }).waitFor()
    const offered = []
    for (const text of all) {
      await page.getByRole('combobox').fill(text)
      if (await page.getByRole('option').count()) offered.push(text)
    }
    assert.deepEqual(offered, expected, JSON.stringify(user))
  }
})

test('only an anonymous user is asked for a name', async context => {
  const { state, page, show } = await visitMock(browser, context)
  state.methods['Nodes/TransferLeader'] = ({ by }) => ({ text: `requested by ${by}` })
  for (const name of ['', 'anna']) {
    state.caller = { ...caller('admin'), name }
    await show('nodes', '.node')
    await page.getByRole('button', { name: 'Make leader' }).first().click()
    await page.getByRole('dialog').waitFor()
    if (name) assert.equal(await page.getByLabel('Your name').count(), 0)
    else await page.getByLabel('Your name').fill('bert')
    await screenshot(page, `dialog-${name || 'anonymous'}`)
    await page.getByRole('button', { name: 'Transfer leadership' }).click()
    await page.getByText(`requested by ${name || 'bert'}`).waitFor()
  }
})
