// Tests of reseeds in the web UI, against the mock node.
import assert from 'node:assert/strict'
import { after, before, test } from 'node:test'
import { accessibilityViolations, launch, screenshot, visit } from './browser.mjs'
import { event, fleet, member, startMockNode } from './standin.mjs'

/** @type {import('playwright-core').Browser} */
let browser
before(async () => void (browser = await launch()))
after(() => browser.close())

const [primary, donor, target] = [1, 2, 3].map(number => member(number).address)
const PLAN = {
  id: 0, cluster: 'c1', alias: 'orders', server: member(3).server, address: target, donor, status: 'planned', stage: '', message: '', bytes_copied: 0, bytes_total: 0,
  unsaved: '', saved: [], incomplete: false, cancel_requested: false, by: 'oncall', started_unix_ms: Date.now(), took_ms: 0, events: [],
  steps: ['save the 8 transactions that only this server has', `delete the data on ${target}, and copy that of ${donor}`, 'start replication, and wait until the server has caught up'],
  warnings: [`all data on ${target} is deleted`],
  donors: [{ address: donor, chosen: true, why: 'an up-to-date replica' }, { address: primary, chosen: false, why: 'it is the primary' }],
}

test('a reseed shows its plan, starts only after confirmation, reports progress and can be cancelled', async context => {
  const state = fleet({ clusters: 1, servers: 3 }), node = await startMockNode(state)
  context.after(() => node.close())
  const quarantined = { state: 'MEMBER_STATE_QUARANTINED', state_text: 'has 8 transactions that the primary lacks', role: 'ROLE_DETACHED', source: '', source_server: '', depth: 0 }
  state.members[2] = member(3, quarantined)
  /** @type {any[]} */
  const changes = []
  /** @param {object} fields */
  const update = fields => {
    const reseed = state.reseeds[0] = { ...PLAN, id: 71, ...state.reseeds[0], ...fields }
    state.members[2] = reseed.status === 'done' ? member(3) : member(3, { ...quarantined, standing_order: reseed.status === 'running' ? 'reseeding' : 'half_copied', health: reseed.status === 'running' ? { level: 'busy', text: 'reseeding' } : { level: 'bad', text: 'half-copied' } })
    node.emit(event(100 + state.events.length, { kind: 'maintenance', text: reseed.message }))
    return reseed
  }
  state.methods['Reseeds/StartReseed'] = request => {
    if (request.validate_only) return { ...PLAN, donor: request.donor || donor }
    changes.push(request)
    return update({ status: 'running', stage: 'saving', message: 'saving the errant transactions' })
  }
  state.methods['Reseeds/CancelReseed'] = request => {
    if (request.validate_only) return state.reseeds[0]
    changes.push(request)
    return update({ status: 'cancelled', incomplete: true, message: 'cancelled during the copy; reseed the server again' })
  }

  const page = await visit(browser, `${node.url}#/server/orders/${encodeURIComponent(target)}`), dialog = page.getByRole('dialog')
  await page.getByRole('button', { name: 'Reseed', exact: true }).click()
  await dialog.getByText(PLAN.steps[0]).waitFor()
  await screenshot(page, 'reseed-plan')
  assert.equal(changes.length, 0)
  await dialog.getByRole('combobox').selectOption(primary)
  await dialog.locator('.exchange', { hasText: primary }).waitFor()
  await dialog.getByRole('button', { name: 'Delete data and reseed' }).click()
  await page.locator('.recovery-card').getByText('Saving the errant transactions').waitFor()
  assert.deepEqual([changes[0].server, changes[0].donor, changes[0].discard_unsaved], [target, primary, false])

  const saved = [{ node: 1, path: '/var/lib/quorate/reseeds/reseed-71.binlog' }]
  update({ stage: 'copying', message: `copying from ${donor}`, bytes_copied: 1.2e9, bytes_total: 4.8e9, saved, events: [{ at_ms: 40, text: 'saved 8 transactions' }] })
  await page.getByText('1.2 GB of 4.8 GB').waitFor()
  await page.locator('.health-badge', { hasText: 'reseeding' }).waitFor()
  assert.equal(await page.getByRole('button', { name: /^(Reseed|Confirm|Promote to primary)$/ }).count(), 0)
  await screenshot(page, 'reseed-progress')
  assert.deepEqual(await accessibilityViolations(page), [])

  await page.goto(`${node.url}#/cluster/orders`)
  await page.getByRole('button', { name: 'Cancel reseed' }).click()
  await dialog.getByRole('button', { name: 'Stop the reseed' }).click()
  await page.getByText('The server is half-copied.').waitFor()
  await page.getByRole('treeitem').filter({ hasText: 'half-copied' }).waitFor()
  assert.deepEqual([changes[1].server, changes[1].reseed], [target, 71])
  await screenshot(page, 'reseed-half-copied')

  await page.goto(`${node.url}#/server/orders/${encodeURIComponent(target)}`)
  update({ status: 'done', incomplete: false, message: 'the server is back in service' })
  await page.locator('.recovery-card.good').getByText('The server is back in service').waitFor()
  assert.deepEqual(page.errors, [])
})

test('a rewind shows its plan, starts only after confirmation and is cancelled as a rewind', async context => {
  const state = fleet({ clusters: 1, servers: 3 }), node = await startMockNode(state)
  context.after(() => node.close())
  const quarantined = { state: 'MEMBER_STATE_QUARANTINED', state_text: 'has 8 transactions that the primary lacks', role: 'ROLE_DETACHED', source: '', source_server: '', depth: 0 }
  state.members[2] = member(3, quarantined)
  const plan = { ...PLAN, donor: '', donors: [], warnings: [], steps: ['save 8 transactions', 'undo 12 rows in shop.orders'] }
  /** @type {any[]} */
  const changes = []
  state.methods['Reseeds/StartRewind'] = request => {
    if (request.validate_only) return plan
    changes.push(request)
    state.members[2] = member(3, { ...quarantined, standing_order: 'reseeding' })
    state.reseeds[0] = { ...plan, id: 72, status: 'running', stage: 'saving', message: 'saving the errant transactions' }
    node.emit(event(100, { kind: 'maintenance', text: 'rewind 72: started' }))
    return state.reseeds[0]
  }
  state.methods['Reseeds/CancelReseed'] = () => state.reseeds[0]

  const page = await visit(browser, `${node.url}#/server/orders/${encodeURIComponent(target)}`), dialog = page.getByRole('dialog')
  await page.getByRole('button', { name: 'Rewind', exact: true }).click()
  await dialog.getByText(plan.steps[1]).waitFor()
  await screenshot(page, 'rewind-plan')
  assert.equal(changes.length, 0)
  await dialog.getByRole('button', { name: 'Undo and rejoin' }).click()
  await page.locator('.recovery-card').getByText(`Rewinding ${target}`).waitFor()
  assert.deepEqual(changes.map(change => change.server), [target])

  await page.getByRole('button', { name: 'Cancel rewind' }).click()
  await dialog.getByRole('button', { name: 'Stop the rewind' }).waitFor()
  await screenshot(page, 'rewind-cancel')
  assert.deepEqual(page.errors, [])
})
