// Tests of the web UI against a mock node, for cases that are impractical with real servers: thousands of
// clusters, hundreds of servers, and names that contain HTML.
import assert from 'node:assert/strict'
import { after, before, test } from 'node:test'
import { accessibilityViolations, launch, screenshot, cpuTimer, visit } from './browser.mjs'
import { event, fleet, member, recovery, startMockNode } from './standin.mjs'

/** The time budget of one frame at 60 frames per second. */
const FRAME_MS = 1000 / 60
/** How many times more a keystroke may cost with 5,000 clusters than with 100. */
const KEYSTROKE_RATIO = 3
/** The limit for showing an event. An idle machine needs less than 100 ms; the margin keeps a busy one from failing. */
const SLOW_MS = 2000

/** @type {import('playwright-core').Browser} */
let browser
before(async () => void (browser = await launch()))
after(() => browser.close())

/** @param {Parameters<typeof fleet>[0]} size */
async function setUp(size) {
  const state = fleet(size)
  return { state, node: await startMockNode(state) }
}

/**
 * Types a name into the filter, and returns the CPU time per keystroke.
 * @param {import('playwright-core').Page} page
 */
async function keystrokeMs(page) {
  const spent = await cpuTimer(page), letters = ['s', 'sh', 'sho', 'shop', 'shop4', 'shop49', 'shop499']
  for (const text of letters) await page.locator('.filter').fill(text)
  return await spent() / letters.length
}

test('HTML in names, messages and comments is shown as text', async () => {
  const { state, node } = await setUp({ clusters: 2, servers: 3 })
  const markup = '<img src=x onerror="document.title=\'owned\'"><b>bold</b>'
  state.clusters[0].alias = markup
  state.members[1] = member(2, { address: markup, datacenter: markup, state: 'MEMBER_STATE_CHANGED', state_text: markup })
  state.problems = [{ cluster: 'c1', alias: markup, code: markup, class: 'none', severity: 'critical', server: markup, text: markup, nodes: [1], repair: 'nothing' }]
  state.events.push(event(99, { text: markup, by: markup, alias: markup }))
  state.recoveries = [recovery(7, { alias: markup, old_primary: markup, new_primary: markup, acknowledged: { by: markup, comment: markup } })]
  state.group.group = markup
  state.caller = { name: markup, role: 'viewer', operator_of: [markup] }
  const page = await visit(browser, node.url)
  for (const view of ['', 'cluster/c1', `server/c1/${encodeURIComponent(markup)}`, 'audit', 'recoveries', 'recovery/7']) {
    await page.goto(`${node.url}#/${view}`)
    await page.getByRole('main').getByText('<b>bold</b>').first().waitFor({ state: 'attached' })
    assert.equal(await page.locator('b, img').count(), 0, view)
  }
  assert.notEqual(await page.title(), 'owned')
  assert.deepEqual(page.errors, [])
  await node.close()
})

test('5000 clusters are sorted by severity and filtered without delay', async () => {
  const { state, node } = await setUp({ clusters: 5000 })
  state.problems = [{ cluster: 'c4321', alias: 'shop4321', code: 'DeadPrimary', class: 'primary', severity: 'critical', server: '', text: 'db1 refuses connections', nodes: [1, 2], repair: 'replace_primary' }]
  const page = await visit(browser, node.url)
  await page.getByRole('heading', { name: 'shop4321 needs attention' }).waitFor()
  assert.match(await page.locator('.cluster').first().innerText(), /shop4321/)
  assert.ok(await page.locator('.cluster').count() < 100)
  const each = await keystrokeMs(page)
  assert.equal(await page.locator('.cluster').count(), 11)
  await node.close()
  const small = await setUp({ clusters: 100 })
  const smallPage = await visit(browser, small.node.url)
  await smallPage.locator('.cluster').first().waitFor()
  const baseline = await keystrokeMs(smallPage)
  await small.node.close()
  console.log(`${each.toFixed(0)} ms of CPU time per keystroke, and ${baseline.toFixed(0)} ms with 100 clusters`)
  assert.ok(each < baseline * KEYSTROKE_RATIO, `${each} ms per keystroke against ${baseline} ms`)
})

test('a tree of 500 servers scrolls and updates within the frame budget', async () => {
  const { state, node } = await setUp({ clusters: 1, servers: 500 })
  const page = await visit(browser, `${node.url}#/cluster/orders`)
  await page.getByRole('treeitem').first().waitFor()
  const spent = await cpuTimer(page)
  const frames = 100
  for (let step = 0; step < 10; step++) {
    state.members.splice(3, 0, ...state.members.splice(20 + step, 1))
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
  assert.deepEqual(page.errors, [])
  await node.close()
})

test('an event updates the view immediately', async () => {
  const { state, node } = await setUp({ clusters: 3 })
  const page = await visit(browser, `${node.url}#/cluster/orders`)
  await page.locator('.state.live').waitFor()
  await page.evaluate(() => {
    new MutationObserver(() => {
      if (document.querySelector('.server.primary')?.getAttribute('data-address') === 'db2.example:3306') Object.assign(window, { shown: /** @type {any} */ (window).shown ?? Date.now() })
    }).observe(document, { childList: true, subtree: true, attributes: true })
  })
  state.members = [member(2, { role: 'ROLE_PRIMARY', depth: 0, source: '', source_server: '' }), ...state.members.filter(({ server }) => server !== member(2).server)]
  const happened = Date.now()
  node.emit(event(200, { kind: 'published', text: 'db2.example:3306 is the primary and accepts writes' }))
  await page.waitForFunction(() => 'shown' in window)
  const took = await page.evaluate(() => /** @type {any} */ (window).shown) - happened
  console.log(`shown after ${took} ms`)
  assert.ok(took < SLOW_MS, `${took} ms`)
  await node.close()
})

test('a lost connection is reported and restored, and missed events are loaded', async () => {
  const { state, node } = await setUp({ clusters: 3 })
  const page = await visit(browser, `${node.url}#/cluster/orders`)
  await page.locator('.state.live').waitFor()
  await node.close()
  await page.getByRole('alert').getByText('No connection to this node').waitFor()
  await screenshot(page, 'lost')
  state.events.push(event(300, { text: 'it went on without you' }))
  const restarted = await startMockNode(state, { port: node.port })
  await page.locator('.state.live').waitFor()
  await page.getByText('it went on without you').waitFor()
  assert.equal(await page.getByText('No connection to this node').count(), 0)
  await restarted.close()
})

test('the views have no accessibility violations', async () => {
  const { state, node } = await setUp({ clusters: 8, servers: 12 })
  state.problems = [{ cluster: 'c1', alias: 'orders', code: 'DeadPrimary', class: 'primary', severity: 'critical', server: '', text: 'db1 refuses connections', nodes: [1, 2], repair: 'replace_primary' }]
  const page = await visit(browser, node.url)
  for (const view of ['', 'cluster/orders', 'server/orders/db2.example:3306', 'audit']) {
    await page.goto(`${node.url}#/${view}`)
    await page.locator('.rows, .facts, .graph').first().waitFor()
    assert.deepEqual(await accessibilityViolations(page), [], view)
    // The dark theme differs only in its colours.
    await page.emulateMedia({ colorScheme: 'dark' })
    assert.deepEqual(await accessibilityViolations(page, ['color-contrast']), [], `${view}, dark`)
    await page.emulateMedia({ colorScheme: 'light' })
  }
  await node.close()
})
