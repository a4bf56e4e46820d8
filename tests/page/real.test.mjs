// End-to-end tests of the web UI against real nodes and database servers, including a failover.
import assert from 'node:assert/strict'
import { execFileSync, spawn } from 'node:child_process'
import { once } from 'node:events'
import { appendFileSync, readFileSync, writeFileSync } from 'node:fs'
import { after, before, test as nodeTest } from 'node:test'
import { accessibilityViolations, launch, screenshot, visit } from './browser.mjs'

const harness = new URL('../../target/debug/chaos', import.meta.url).pathname
const flavor = process.env.FLAVOR ?? 'mariadb'

/** Starts three nodes, a primary and three replicas, and returns their addresses and process ids. */
async function startEnvironment() {
  const child = spawn(harness, ['up', '--flavor', flavor], { stdio: ['ignore', 'pipe', 'inherit'] })
  // Without this, the servers would keep running if the test process exits early, for example after a
  // timeout.
  process.on('exit', () => child.kill('SIGINT'))
  let output = ''
  for await (const text of child.stdout) {
    output += text
    if (output.includes('Ctrl-C')) break
  }
  const all = (/** @type {RegExp} */ pattern) => [...output.matchAll(pattern)].map(found => found.slice(1))
  return {
    child,
    nodes: all(/^ +(http:\S+)$/gm).flat(),
    servers: all(/kill -9 (\d+) +# server \d+ \(\w+ ([\d.:]+)\)/g).map(([pid, address]) => ({ pid: Number(pid), address })),
    processes: all(/kill -9 (\d+) +# node/g).map(([pid]) => Number(pid)),
  }
}

/** @type {Awaited<ReturnType<typeof startEnvironment>>} */
let env
/** @type {import('playwright-core').Browser} */
let browser
/** @type {Awaited<ReturnType<typeof visit>>} */
let page
before(async () => {
  [env, browser] = await Promise.all([startEnvironment(), launch()])
  page = await visit(browser, env.nodes[0])
  page.setDefaultTimeout(60_000)
})
after(async () => {
  await browser?.close()
  env?.child.kill('SIGINT')
  await new Promise(ended => env?.child.on('exit', ended))
})
/** Each test continues from the state that the previous one left, so after a failure the rest would only time out. */
let broken = false

/** Defines a test that prints the text of the page if it fails. @param {string} name @param {() => Promise<void>} body */
function test(name, body) {
  nodeTest(name, async context => {
    if (broken) return context.skip('an earlier test failed')
    await body().catch(async error => {
      broken = true
      const shown = await page.locator('main, dialog').last().innerText()
      console.log(`error: ${error.message}; the page shows: ${shown}`.replace(/\s+/g, ' '))
      throw error
    })
  })
}

/** Confirms the open dialog. Retries after a refusal, because nodes on a busy machine sometimes hold an election. @param {string} name */
async function confirm(name) {
  const dialog = page.getByRole('dialog')
  for (let tries = 0; tries < 5; tries++) {
    await dialog.getByRole('button', { name }).or(dialog.getByRole('button', { name: 'Retry' })).click()
    await page.locator('body:not(:has(dialog[open])), dialog .refusal').first().waitFor()
    if (!await dialog.isVisible()) return
  }
  assert.fail(await dialog.innerText())
}

test('a cluster is forgotten, and discovered again from one of its replicas', async () => {
  await page.locator('.cluster').click()
  await page.getByRole('button', { name: 'Forget' }).click()
  await confirm('Forget')
  await page.locator('.cluster').waitFor({ state: 'detached' })
  await page.getByRole('button', { name: 'Add a cluster' }).click()
  await page.getByRole('dialog').getByLabel('Server').fill(env.servers[2].address)
  await page.getByLabel('Cluster name').fill('orders')
  await page.getByText('4 servers found').waitFor()
  await screenshot(page, 'discover')
  await confirm('Add cluster')
  await page.getByRole('heading', { name: 'orders', exact: true }).waitFor()
  await page.getByRole('link', { name: 'Clusters' }).click()
})

/**
 * Opens the view of a row. Retries if the click missed because a card above the row appeared or disappeared.
 * @param {import('playwright-core').Locator} row @param {string} heading
 */
async function open(row, heading) {
  const from = page.url()
  for (let tries = 0; tries < 5; tries++) {
    await row.click()
    if (await page.getByRole('heading', { name: heading, exact: true }).waitFor({ timeout: 10_000 }).then(() => true, () => false)) return
    console.log(`a click on ${heading} led to ${page.url()}`)
    await page.goto(from)
  }
  assert.fail(`${heading} does not open`)
}

/** Types into the palette, and opens the first match. @param {string} words */
async function find(words) {
  await page.keyboard.press('/')
  const input = page.getByRole('combobox', { name: 'Cluster, server or action' })
  await input.pressSequentially(words)
  await page.getByRole('option').first().waitFor()
  await input.press('Enter')
}

/** Opens the cluster's page. @param {typeof page} [tab] */
async function showCluster(tab = page) {
  await tab.goto(`${tab.url().split('#')[0]}#/cluster/orders`)
  await tab.locator('.server.primary').waitFor()
}

test('a healthy cluster is shown with its replication tree', async () => {
  await page.getByRole('heading', { name: 'All clusters are healthy' }).waitFor()
  await page.locator('.cluster .sparkline circle').waitFor()
  await page.getByRole('banner').getByText('admin', { exact: true }).waitFor()
  await screenshot(page, 'clusters')
  await open(page.locator('.cluster'), 'orders')
  await page.getByRole('treeitem', { name: env.servers[0].address }).and(page.locator('.primary')).waitFor()
  assert.equal(await page.getByRole('treeitem').count(), env.servers.length)
  assert.deepEqual(await accessibilityViolations(page), [])
})

test('the first view is small, and each module is preloaded and fetched once', async () => {
  const tab = await visit(browser, env.nodes[0])
  await tab.locator('.cluster').waitFor()
  const { bytes, paths, shown } = await tab.evaluate(() => {
    const all = /** @type {PerformanceResourceTiming[]} */ ([...performance.getEntriesByType('navigation'), ...performance.getEntriesByType('resource')])
    const paint = performance.getEntriesByName('first-contentful-paint')[0]
    return { bytes: all.reduce((sum, one) => sum + one.transferSize, 0), paths: all.map(one => new URL(one.name).pathname), shown: paint?.startTime }
  })
  console.log(`first view: ${bytes} bytes, ${shown?.toFixed(0)} ms`)
  assert.ok(bytes < 150_000, `${bytes} bytes`)
  const linked = await tab.evaluate(() => [...document.querySelectorAll('script[src], link[rel=modulepreload]')].map(tag => `/${tag.getAttribute('src') ?? tag.getAttribute('href')}`))
  assert.deepEqual(paths.filter(path => path.endsWith('.js')).sort(), linked.sort())
  // After a reload, every module is revalidated and none is transferred again.
  await tab.reload()
  await tab.locator('.cluster').waitFor()
  const transferred = await tab.evaluate(() => /** @type {PerformanceResourceTiming[]} */ (performance.getEntriesByType('resource'))
    .filter(entry => entry.name.endsWith('.js')).map(entry => entry.transferSize))
  // Resource Timing reports a fixed 300 bytes for a 304 response.
  assert.deepEqual(transferred, linked.map(() => 300))
  assert.deepEqual(tab.errors, [])
  await tab.close()
})

test('a refused operation shows the reason and cannot be confirmed', async () => {
  await page.getByRole('button', { name: 'Force failover' }).click()
  const dialog = page.getByRole('dialog')
  await dialog.locator('.refusal').first().waitFor()
  await screenshot(page, 'refused')
  assert.ok(await dialog.getByRole('button', { name: 'Fail over now' }).isDisabled())
  assert.deepEqual(await accessibilityViolations(page), [])
  await dialog.getByRole('button', { name: 'Cancel' }).click()
})

test('a replica can be dragged below another one, but not below its own replica', async () => {
  const [, upper, , lower] = env.servers.map(({ address }) => address)
  const dialog = page.getByRole('dialog')
  await drag(lower, upper)
  await dialog.getByText(`replicate from ${upper}`).waitFor()
  await screenshot(page, 'moving')
  await confirm('Move')
  await page.getByRole('treeitem', { name: lower }).and(page.locator('[aria-level="3"]')).waitFor()
  // The move locks the servers until it is done, which would cause a different refusal below.
  await page.getByRole('status').getByText('Done: move').waitFor()
  await screenshot(page, 'moved')
  await drag(upper, lower)
  await dialog.locator('.refusal strong').getByText('cannot replicate').waitFor()
  await dialog.getByRole('button', { name: 'Cancel' }).click()
})

/** Drags a server onto another. Retries if the layout shifted under the pointer. @param {string} server @param {string} onto */
async function drag(server, onto) {
  for (let tries = 0; tries < 5; tries++) {
    await dragOnce(server, onto)
    const dialog = page.getByRole('dialog')
    if (!await dialog.waitFor({ timeout: 10_000 }).then(() => true, () => false)) continue
    if (await dialog.getByRole('heading', { name: `Move ${server}` }).isVisible() && await dialog.getByRole('combobox').inputValue() === onto) return
    await dialog.getByRole('button', { name: 'Cancel' }).click()
  }
  assert.fail(`${server} cannot be dropped onto ${onto}`)
}

/** Performs one drag with the mouse. @param {string} server @param {string} onto */
async function dragOnce(server, onto) {
  const place = async (/** @type {string} */ address) => {
    const row = page.getByRole('treeitem', { name: address })
    // Rows are animated; this waits until the row has stopped moving.
    await row.hover({ trial: true })
    const box = await row.boundingBox()
    assert.ok(box)
    return { x: box.x + 60, y: box.y + box.height / 2 }
  }
  const [from, to] = [await place(server), await place(onto)]
  await page.mouse.move(from.x, from.y)
  await page.mouse.down()
  await page.mouse.move(from.x + 20, from.y, { steps: 4 })
  await page.mouse.move(to.x, to.y, { steps: 6 })
  await page.mouse.up()
}

test('a switchover shows its plan, and happens once it is confirmed', async () => {
  const next = env.servers[1].address
  await open(page.getByRole('treeitem', { name: next }), next)
  await page.getByRole('button', { name: 'Promote to primary' }).click()
  const dialog = page.getByRole('dialog')
  await dialog.getByText('Steps').waitFor()
  await screenshot(page, 'plan')
  await confirm('Switch over')
  await page.getByRole('heading', { name: `${next} took over` }).waitFor()
  await page.getByRole('link', { name: '←' }).click()
  await page.getByRole('treeitem', { name: next }).and(page.locator('.primary')).waitFor()
})

/** Returns the server that the tree shows as the primary. */
async function primary() {
  const address = await page.locator('.server.primary').getAttribute('data-address')
  return env.servers.find(server => server.address === address) ?? assert.fail(`${address} is not a known server`)
}

/**
 * Lets two operators open the same dialog. One confirms it, and when that change has ended the other does.
 * @param {string} opens The button that opens it. @param {string} confirms The button that confirms it.
 */
async function confirmTwice(opens, confirms) {
  const second = await visit(browser, env.nodes[1]), late = second.getByRole('dialog')
  second.setDefaultTimeout(60_000)
  for (const tab of [page, second]) {
    await showCluster(tab)
    await tab.getByRole('button', { name: opens, exact: true }).click()
    await tab.getByRole('dialog').getByRole('button', { name: confirms }).click({ trial: true })
  }
  await confirm(confirms)
  await page.getByRole('heading', { name: /took over|replaced/ }).waitFor()
  await page.getByText('Wait for the outcome').waitFor({ state: 'detached' })
  const before = await recoveries()
  await late.getByRole('button', { name: confirms }).click()
  await late.locator('.refusal').first().waitFor()
  await screenshot(second, `second-${confirms.toLowerCase().replaceAll(' ', '-')}`)
  assert.equal(await recoveries(), before)
  await late.getByText('The plan has changed, so nothing was done').waitFor()
  await second.context().close()
  await showCluster()
}

/** Returns the number of recoveries, as the API lists them. */
async function recoveries() {
  const response = await fetch(new URL('/api/v1/Recovery/ListRecoveries', env.nodes[2]))
  return /** @type {{ recoveries: object[] }} */ (await response.json()).recoveries.length
}

test('of two operators who confirm the same switchover, the second changes nothing', () => confirmTwice('Switch over', 'Switch over'))

test('a plan that could not be loaded cannot be confirmed', async () => {
  const dialog = page.getByRole('dialog'), before = await recoveries()
  await page.route('**/Recovery/Switchover', route => route.abort())
  await page.getByRole('button', { name: 'Switch over' }).click()
  await dialog.getByText('The plan could not be loaded').waitFor()
  await screenshot(page, 'no-plan')
  assert.ok(await dialog.getByRole('button', { name: 'Switch over' }).isDisabled())
  await page.unroute('**/Recovery/Switchover')
  await dialog.getByText('Steps').waitFor()
  await dialog.getByRole('button', { name: 'Cancel' }).click()
  assert.equal(await recoveries(), before)
})

test('draining a primary switches over first, and the server can be returned to service', async () => {
  const { address } = await primary()
  const dialog = page.getByRole('dialog')
  await open(page.getByRole('treeitem', { name: address }), address)
  await page.getByRole('button', { name: 'Drain' }).click()
  await dialog.getByLabel('Reason').fill('a new disk')
  await dialog.getByText('Steps').waitFor()
  await screenshot(page, 'drain')
  await confirm('Drain')
  await page.getByRole('button', { name: 'Return to service' }).waitFor()
  assert.equal(await page.getByRole('button', { name: 'End downtime' }).count(), 0)
  await page.getByRole('button', { name: 'Return to service' }).click()
  await confirm('Return to service')
  await page.getByRole('main').getByRole('button', { name: 'Drain' }).waitFor()
  await dialog.waitFor({ state: 'hidden' })
  await page.getByRole('link', { name: '←' }).click()
  await page.locator('.server.primary').waitFor()
  assert.notEqual((await primary()).address, address)
})

/** Opens the page of a replica without replicas of its own, and returns its address. */
async function openReplica() {
  await showCluster()
  const address = await page.locator('.server:not(.primary)').last().getAttribute('data-address') ?? ''
  await open(page.getByRole('treeitem', { name: address }), address)
  return address
}

test('a replica is not forgotten while it replicates, and a timed rule keeps its expiry', async () => {
  const dialog = page.getByRole('dialog')
  await openReplica()
  await page.getByRole('button', { name: 'Forget' }).click()
  await dialog.getByText('it would be discovered again').waitFor()
  await dialog.getByRole('button', { name: 'Cancel' }).click()
  await page.getByRole('button', { name: 'Promotion rule' }).click()
  await dialog.getByRole('combobox').selectOption('prefer_not')
  await dialog.getByLabel('Duration').fill('1h30m')
  await confirm('Set rule')
  await page.getByRole('main').getByText('prefer not for another').waitFor()
  await page.getByRole('button', { name: 'Promotion rule' }).click()
  assert.match(await dialog.getByLabel('Duration').inputValue(), /^1h(29|30)m/)
  // With this rule, a failover to the server would be followed by a switchover.
  await dialog.getByRole('combobox').selectOption('neutral')
  await confirm('Set rule')
})

/** Sends SQL to a server as the harness's root, and leaves the session open. @param {string} address @param {string} sql */
function session(address, sql) {
  const [host, port] = address.split(':'), client = new URL(`../../target/servers/${flavor}/bin/${flavor}`, import.meta.url).pathname
  const child = spawn(client, ['--no-defaults', '--unbuffered', `-h${host}`, `-P${port}`, '-uroot'], { env: { MYSQL_PWD: 'rig-root-4711' }, stdio: ['pipe', 'pipe', 'inherit'] })
  child.stdin.write(`${sql}\n`)
  return child
}

test('running work is shown and can be cancelled, and its end stays on the page', async () => {
  const dialog = page.getByRole('dialog'), address = await openReplica()
  await page.getByRole('button', { name: 'Drain' }).click()
  await dialog.getByLabel('Reason').fill('a new disk')
  await confirm('Drain')
  await page.getByRole('button', { name: 'Return to service' }).waitFor()
  // A return waits until the server has caught up, which the lock prevents.
  const lock = session(address, 'FLUSH TABLES WITH READ LOCK; SELECT 1;')
  try {
    await once(lock.stdout, 'data')
    const { primary: writer } = await (await fetch(new URL('/api/v1/Topology/GetCluster?cluster=orders', env.nodes[0]))).json()
    const write = session(writer, 'CREATE DATABASE held_back;')
    write.stdin.end()
    await once(write, 'exit')
    await page.getByRole('button', { name: 'Return to service' }).click()
    await confirm('Return to service')
    await page.getByRole('button', { name: 'Cancel it' }).waitFor()
    await screenshot(page, 'running')
    await page.getByRole('button', { name: 'Cancel it' }).click()
    await confirm('Stop and roll back')
    await page.getByRole('main').getByText('Not completed: ').waitFor()
  } finally {
    lock.stdin.end()
  }
  await page.reload()
  await page.getByRole('main').getByText('Not completed: ').waitFor()
  await screenshot(page, 'not-completed')
  await page.getByRole('button', { name: 'Dismiss' }).click()
  await page.getByRole('button', { name: 'Return to service' }).click()
  await confirm('Return to service')
  await page.getByRole('main').getByRole('button', { name: 'Drain' }).waitFor()
})

test("tags and a cluster's own policy are shown and set", async () => {
  const dialog = page.getByRole('dialog')
  await showCluster()
  await page.getByRole('button', { name: 'Tag', exact: true }).click()
  await dialog.getByLabel('Tag', { exact: true }).fill('team')
  await dialog.getByLabel('Value').fill('shop')
  await confirm('Save')
  await page.getByRole('list', { name: 'Tags' }).getByText('team=shop').waitFor()
  await page.getByRole('link', { name: 'Policy of this cluster' }).click()
  for (const [key, typed, stored] of [['silence_ms', '3s', '3000'], ['drain_policy', 'refuse', 'refuse']]) {
    await page.getByRole('button', { name: `Change ${key}`, exact: true }).click()
    await dialog.getByRole('textbox').first().fill(typed)
    await dialog.locator('.effects').getByText(stored).waitFor()
    await confirm('Save')
  }
  await page.getByText('The cluster overrides 2 settings').waitFor()
  await screenshot(page, 'cluster-policy')
  assert.deepEqual(await accessibilityViolations(page), [])
})

test('a renamed cluster stays on the screen, and the overview finds it by a replica', async () => {
  await showCluster()
  for (const name of ['shop', 'orders']) {
    await page.getByRole('button', { name: 'Rename' }).click()
    await page.getByRole('dialog').getByLabel('Name', { exact: true }).fill(name)
    await confirm('Rename')
    await page.getByRole('heading', { name, exact: true }).waitFor()
  }
  const address = await openReplica(), filter = page.getByRole('searchbox', { name: 'Filter the clusters' })
  await page.getByRole('link', { name: 'Clusters' }).click()
  await filter.fill('no-such-server')
  await page.locator('.cluster').waitFor({ state: 'detached' })
  await filter.fill(address)
  await page.locator('.cluster').waitFor()
})

test('a read-only primary is made writable from the banner', async () => {
  await showCluster()
  const { address } = await primary()
  await open(page.getByRole('treeitem', { name: address }), address)
  await page.getByRole('button', { name: 'Make read-only' }).click()
  await confirm('Make read-only')
  await showCluster()
  await page.locator('.writes').getByRole('button', { name: 'Make writable' }).click()
  await confirm('Make writable')
  await page.locator('.writes').waitFor({ state: 'detached' })
})

test('a failover is shown and can be acknowledged', async () => {
  const { pid, address } = await primary()
  process.kill(pid, 'SIGKILL')
  await page.getByText(`replaced ${address}`).first().waitFor()
  await screenshot(page, 'repaired')
  await page.getByRole('link', { name: 'View details' }).click()
  await page.getByRole('heading', { name: 'Node verdicts' }).waitFor()
  await screenshot(page, 'recovery')
  assert.deepEqual(await accessibilityViolations(page), [])
  await page.getByRole('button', { name: 'Acknowledge' }).click()
  await page.getByLabel('Comment').fill('<b>killed</b> by a test')
  await confirm('Acknowledge')
  await page.getByText('<b>killed</b> by a test').first().waitFor()
})

test('the palette opens dialogs, and offers nothing for options', async () => {
  const dialog = page.getByRole('dialog')
  await showCluster()
  await page.keyboard.press('/')
  await page.getByRole('option', { name: 'Switch over orders' }).waitFor()
  for (const words of ['recoveries-enabled observe', 'policy set --cluster orders allow_known_loss=false', 'switchover orders --dry-run']) {
    await page.getByRole('combobox').fill(words)
    await dialog.getByText('Nothing matches').waitFor()
  }
  await page.keyboard.press('Escape')
  await page.locator('dialog.palette').waitFor({ state: 'detached' })
  await find('disable recovery orders')
  await dialog.getByLabel('Reason').fill('a test of the manual way')
  await confirm('Disable')
  await page.getByText('a test of the manual way').first().waitFor()
})

test('of two operators who confirm the same failover, the second leaves the new primary alone', async () => {
  process.kill((await primary()).pid, 'SIGKILL')
  await page.locator('.writes').getByRole('button', { name: 'Fail over' }).waitFor()
  await screenshot(page, 'ways-out')
  await confirmTwice('Fail over', 'Fail over now')
})

test('a user signs in with the form, however slowly, and signs out', async () => {
  const pid = env.processes[2], args = readFileSync(`/proc/${pid}/cmdline`, 'utf8').split('\0'), config = args[args.indexOf('--config') + 1]
  writeFileSync(`${config}.users`, `anna:${execFileSync('openssl', ['passwd', '-6', 'correct horse'])}`, { mode: 0o600 })
  appendFileSync(config, `\n[rights]\nadmins = ["anna"]\nusers_file = "${config}.users"\n`)
  process.kill(pid, 'SIGHUP')
  while ((await fetch(new URL('/api/v1/Topology/ListClusters', env.nodes[2]))).ok) await new Promise(later => setTimeout(later, 100))
  const tab = await visit(browser, 'about:blank')
  await tab.clock.install()
  await tab.goto(env.nodes[2])
  await tab.getByLabel('User name').fill('anna')
  await tab.getByLabel('Password').fill('correct')
  await tab.clock.runFor(30_000)
  assert.equal(await tab.getByLabel('Password').inputValue(), 'correct')
  await tab.getByLabel('Password').press('Enter')
  await tab.getByText('Wrong user name or password').waitFor()
  await screenshot(tab, 'sign-in')
  assert.deepEqual(await accessibilityViolations(tab), [])
  await tab.getByLabel('Password').fill('correct horse')
  await tab.getByLabel('Password').press('Enter')
  await tab.locator('.cluster').waitFor()
  await tab.getByRole('button', { name: 'Sign out' }).click()
  await tab.getByLabel('Password').waitFor()
  await tab.context().close()
})

test('a banner appears when the node dies', async () => {
  process.kill(env.processes[0], 'SIGKILL')
  await page.getByRole('alert').getByText('No connection to this node').waitFor()
  const other = await visit(browser, env.nodes[1], { phone: true, dark: true })
  await other.locator('.cluster').waitFor()
  await screenshot(other, 'phone')
  assert.deepEqual(other.errors, [])
  assert.deepEqual(page.errors, [])
})
