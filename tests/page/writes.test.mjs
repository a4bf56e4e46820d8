// Tests of what the web UI shows while a cluster takes no writes, against a mock node.
import assert from 'node:assert/strict'
import { after, before, test } from 'node:test'
import { accessibilityViolations, launch, screenshot, visitMock } from './browser.mjs'
import { recovery } from './standin.mjs'

/** @type {import('playwright-core').Browser} */
let browser
before(async () => void (browser = await launch()))
after(() => browser.close())

const DOWN = { writes: 'down', since_unix_ms: Date.now() - 73000, down_for_ms: 73000 }
const DEAD_PRIMARY = { cluster: 'c1', alias: 'orders', code: 'DeadPrimary', severity: 'critical', server: 'db1.example:3306', text: 'primary db1.example:3306 is unreachable', nodes: [1, 2, 3], repair: 'replace_primary' }

/** Lets `orders` have a failover that is running. @param {Awaited<ReturnType<typeof visitMock>>['state']} state */
function startFailover(state) {
  state.problems = [DEAD_PRIMARY]
  state.members[0].status = 'invalid'
  state.members[0].live.fresh = false
  state.clusters[0].recovery = 60
  state.clusters[0].readiness = { ready: false, datacenter: '', obstacles: [{ reason: 'SLOT_HELD', text: 'recovery 60 is still running', fix: '', severity: 'info' }] }
  state.recoveries = [recovery(60, { state: 'RECOVERY_STATE_RUNNING', phase: 'PHASE_STARTED', new_primary: '' })]
}

test('a refused failover is one banner with the way out, and is not called recovering', async context => {
  const { state, page, show } = await visitMock(browser, context)
  startFailover(state)
  state.assessments.c1 = {
    ...DOWN, reason: 'FAILOVER_REFUSED', why: 'primary db1.example:3306 does not respond. Its failover is refused: acknowledged transactions may be lost: db3.example:3306 is unreachable',
    ways_out: [
      { action: 'Start db3.example:3306, so that the failover can read it', command: '', cost: 'nothing' },
      { action: 'Promote the best replica', command: 'quorate failover orders --waive loss', cost: 'confirmed writes that only unreachable servers have are lost' },
    ],
  }
  for (const view of ['', 'cluster/orders']) {
    await show(view, '.writes')
    const text = await page.locator('main').innerText()
    assert.match(text, /Writes to orders are down for 73 s, since .*will not end by itself.*--waive loss.*Cost: confirmed writes/s)
    assert.doesNotMatch(text, /recovering|repaired automatically/)
    assert.equal(await page.locator('.card:visible').count(), 1)
    assert.deepEqual(await accessibilityViolations(page), [])
    await screenshot(page, view ? 'refused-cluster' : 'refused-overview')
  }
})

test('a failover that waits names the session that holds it up', async context => {
  const { state, page, show } = await visitMock(browser, context)
  startFailover(state)
  state.assessments.c1 = {
    ...DOWN, reason: 'FAILOVER_WAITS', why: 'primary db1.example:3306 does not respond. Its failover waits for db2.example:3306, whose SQL thread applies nothing. The lock is held by session 41 (backup@localhost)',
    ways_out: [{ action: 'End its session there with KILL', command: '', cost: "that session's work, such as a backup" }],
  }
  await show('cluster/orders', '.writes')
  assert.match(await page.locator('.writes').innerText(), /session 41.*KILL/s)
  await screenshot(page, 'waiting')
})

test('without a quorum, the last known state is shown', async context => {
  const { state, page, show } = await visitMock(browser, context)
  state.group.leader = 0
  for (const [name, method] of Object.entries(state.methods).filter(([name]) => name !== 'caller')) {
    state.methods[name] = request => {
      if (!request.stale) throw { status: 503, reason: 'NO_QUORUM', text: 'the leader has no quorum' }
      return method(request)
    }
  }
  await show('', '.cluster')
  assert.match(await page.getByRole('alert').innerText(), /no leader.*local state/s)
  await screenshot(page, 'leaderless')
})

test('a cluster that is not ready says why', async context => {
  const { state, page, show } = await visitMock(browser, context)
  state.clusters[0].readiness = { ready: false, datacenter: '', obstacles: [{ reason: 'APPLIERS_BLOCKED', text: 'the failover would wait for db2', fix: 'End the lock', severity: 'info' }] }
  await show('cluster/orders', '.card')
  assert.equal(await page.locator('.card').innerText(), 'Cannot fail over: the failover would wait for db2. End the lock.')
})

test('replication is stopped and started from the page of a server', async context => {
  const { state, page, show } = await visitMock(browser, context)
  /** @type {unknown[]} */
  const requested = []
  state.methods['Arrange/Arrange'] = ({ tend }) => {
    requested.push(tend)
    return { id: 0, state: 'planned', wish: '', jobs: [], notes: [], steps: [] }
  }
  for (const [verb, receiver] of [['Stop', 'running'], ['Start', 'stopped']]) {
    state.members[1].live.receiver = receiver
    await show('server/orders/db2.example:3306', '.facts')
    await page.getByRole('button', { name: `${verb} replication` }).click()
    await page.getByText('No changes are needed.').waitFor()
    assert.deepEqual(requested.at(-1), { server: 'db2.example:3306', replicate: verb === 'Start' })
  }
})

test('each command that a way out names has a button', async context => {
  const { state, page, show } = await visitMock(browser, context)
  const commands = ['ack 7 --comment reviewed', 'read-only off db1.example:3306', 'read-only on db2.example:3306', 'replica start db2.example:3306', 'semi-sync off orders',
    'set-primary db2.example:3306', 'failover orders --waive block --waive loss', 'nodes status', 'plan orders', 'recovery 7']
  state.assessments.c1 = { ...DOWN, may_be_longer: true, why: 'a test', ways_out: commands.map(command => ({ action: 'Do it', command: `quorate ${command}`, cost: 'nothing' })) }
  await show('cluster/orders', '.writes')
  assert.equal(await page.locator('.writes li :is(button, a.button)').count(), commands.length)
  await page.getByRole('heading', { name: 'down for at least 73 s' }).waitFor()
  await page.locator('.writes').getByRole('button', { name: 'Acknowledge' }).click()
  await page.getByRole('dialog').getByRole('heading', { name: 'Acknowledge recovery 7' }).waitFor()
})
