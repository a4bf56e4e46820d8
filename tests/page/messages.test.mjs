// Tests of what the web UI says about clusters, servers and recoveries, against the mock node.
import assert from 'node:assert/strict'
import { after, before, test } from 'node:test'
import { launch, screenshot, visitMock } from './browser.mjs'
import { member, recovery, runningReseed } from './standin.mjs'

/** @type {import('playwright-core').Browser} */
let browser
before(async () => void (browser = await launch()))
after(() => browser.close())

const DRAINED = { status: 'invalid', downtime: { by: 'oncall', why: 'a new disk', left_ms: 3_600_000 } }

/** Returns a problem of db3 that has no automatic repair. @param {string} code @param {string} severity @param {string} text */
const problem = (code, severity, text) => ({ cluster: 'c1', alias: 'orders', code, severity, server: member(3).address, text: `${member(3).address} ${text}`, nodes: [1, 2, 3], repair: 'nothing' })

test('a cluster has the same severity on the overview and on its own page', async context => {
  const { state, page, show } = await visitMock(browser, context)
  /** @type {[object, object[], string][]} */
  const cases = [
    [DRAINED, [problem('UnreachableReplica', 'info', 'is unreachable')], 'info'],
    [{ status: 'lag', live: { ...member(3).live, lag_s: 3600, delay_s: 3600 } }, [], 'healthy'],
    [{ status: 'invalid' }, [problem('UnreachableReplica', 'warning', 'is unreachable')], 'warning'],
    [{}, [problem('WritableReplica', 'critical', 'is writable')], 'critical'],
  ]
  for (const [overrides, problems, expected] of cases) {
    state.members[2] = member(3, overrides)
    state.problems = problems
    await show('', '.cluster')
    assert.equal(await page.locator('#cluster-c1 .badge').textContent(), expected)
    await page.locator('#cluster-c1').click()
    assert.equal(await page.locator('.health-badge').textContent(), expected)
  }
})

test('a running reseed and a drained server need no manual repair, but real damage does', async context => {
  const { state, page, show } = await visitMock(browser, context)
  const quarantine = problem('QuarantinedServer', 'warning', 'is quarantined')
  /** @type {[string, object, object, boolean][]} */
  const cases = [
    ['reseeding', { standing_order: 'reseeding' }, quarantine, false],
    ['drained', DRAINED, problem('UnreachableReplica', 'info', 'is unreachable (in downtime: a new disk)'), false],
    ['half-copied', { standing_order: 'half_copied' }, quarantine, true],
    ['rewritten', DRAINED, problem('HistoryRewritten', 'critical', 'has lost transactions'), true],
  ]
  for (const [name, overrides, found, isManual] of cases) {
    state.members[2] = member(3, overrides)
    state.problems = [found]
    state.reseeds = name === 'reseeding' ? [runningReseed()] : []
    for (const view of ['cluster/orders', 'server/orders/db3.example:3306']) {
      await show(view, '.problem-card')
      assert.equal(await page.getByText('It needs manual repair').count(), Number(isManual), `${name} in ${view}`)
      if (!isManual) await screenshot(page, `${name}-${view.split('/')[0]}`)
    }
  }
})

test('a switchover states its result, and names a server that it left behind', async context => {
  const { state, page, show } = await visitMock(browser, context)
  const switchover = { kind: 'KIND_SWITCHOVER', reason: 'db2.example:3306 is the primary', evidence: [], steps: [] }
  state.recoveries = [recovery(2, { ...switchover, left_behind: [{ address: member(1).address, why: 'the password is too long' }] }), recovery(1, switchover)]
  await show('recovery/1', '.verdict.good')
  assert.match(await page.locator('.timeline').innerText(), /Result: db2.example:3306 is the primary/)
  assert.doesNotMatch(await page.locator('main').innerText(), /reason|left behind/i)

  state.context = { tasks: [{ level: 'warn', server: member(1).address, text: 'Repair db1: the password is too long', acknowledge: 0 }] }
  await show('recovery/2', '.task-link')
  assert.match(await page.locator('.verdict.warn h1').innerText(), /but db1.example:3306 was left behind/)
  assert.match(await page.locator('.outcomes li').innerText(), /Repair db1.*the password is too long/)
  await screenshot(page, 'left-behind')
  await show('recoveries', '.event.warn:has-text("was left behind")')
  await screenshot(page, 'left-behind-list')
})

test('a failover mentions scheduled events only if its record does', async context => {
  const { state, page, show } = await visitMock(browser, context)
  state.recoveries = [recovery(2, { steps: [{ ...recovery(2).steps[1], step: 'enable_events' }] }), recovery(1)]
  for (const id of [1, 2]) {
    await show(`recovery/${id}`, '.steps')
    assert.equal(/event/i.test(await page.locator('main').innerText()), id === 2)
  }
})

test('the card of a server shows its GTID position', async context => {
  const { state, page, show } = await visitMock(browser, context)
  const sets = [`0c1a7a5e-0000-0000-0000-000000000009:1-9999999999,\n${member(1).server}:1-4815162342`, '0-1-7,0-2-42', '0-1-7', '']
  state.members = sets.map((gtid_executed, index) => member(index + 1, { live: { ...member(index + 1).live, gtid_executed, fresh: index !== 2 } }))
  await show('cluster/orders', '.server-card')
  assert.deepEqual(await page.locator('.server-gtid').allTextContents(), ['GTID 00000000:1-4815162342 +1', 'GTID 0-2-42 +1', 'Last GTID 0-1-7'])
  assert.equal(await page.locator('.server-gtid').first().getAttribute('title'), sets[0])
  await screenshot(page, 'gtid-cards')
})

test('host names of 60 characters fit a phone, and no dialog says undefined', async context => {
  const { state, page, show } = await visitMock(browser, context), dialog = page.getByRole('dialog')
  const long = (/** @type {string} */ address) => address && address.replace('.example', `.${'x'.repeat(48)}.example`)
  for (const member of state.members) Object.assign(member, { address: long(member.address), source: long(member.source) })
  const [primary, replica] = state.members.map(member => member.address)
  state.clusters[0].primary = primary
  state.recoveries = [recovery(7, { old_primary: replica, new_primary: primary })]
  await page.setViewportSize({ width: 390, height: 800 })
  for (const [view, selector] of [['', '.cluster'], ['recovery/7', '.outcomes'], ['cluster/orders', '.server'], [`server/orders/${replica}`, 'h1']]) {
    await show(view, selector)
    await screenshot(page, `long-names-${view.split('/')[0] || 'overview'}`)
    assert.ok(await page.evaluate(() => document.documentElement.scrollWidth <= innerWidth), `${view} is too wide`)
    for (const button of await page.locator('main .actions button').all()) {
      await button.click()
      assert.doesNotMatch(await dialog.getByRole('heading').first().innerText(), /undefined/)
      assert.ok(await dialog.evaluate(frame => frame.scrollWidth <= frame.clientWidth), `${await dialog.innerText()} is too wide`)
      await dialog.getByRole('button', { name: 'Cancel' }).click()
      await page.locator('dialog[aria-labelledby=question]').waitFor({ state: 'detached' })
    }
  }
})
