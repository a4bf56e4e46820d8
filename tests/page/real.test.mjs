// End-to-end tests of the web UI against real nodes and database servers, including a failover.
import assert from 'node:assert/strict'
import { spawn } from 'node:child_process'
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
  await page.locator('.cluster').waitFor()
  await type(`forget ${env.servers[0].address}`)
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

/** Types a command into the palette and runs it. @param {string} words */
async function type(words) {
  await page.keyboard.press('/')
  const command = page.getByRole('combobox', { name: 'Cluster or command' })
  await command.pressSequentially(words)
  await command.press('Enter')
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

test('draining a primary switches over first, and the server can be returned to service', async () => {
  const { address } = await primary()
  const dialog = page.getByRole('dialog')
  await open(page.getByRole('treeitem', { name: address }), address)
  await page.getByRole('button', { name: 'Drain' }).click()
  await dialog.getByLabel('Reason').fill('a new disk')
  await dialog.getByText('Steps').waitFor()
  await screenshot(page, 'drain')
  await confirm('Drain')
  await page.getByRole('button', { name: 'Return to service' }).click()
  await confirm('Return to service')
  await page.getByRole('main').getByRole('button', { name: 'Drain' }).waitFor()
  await dialog.waitFor({ state: 'hidden' })
  await page.getByRole('link', { name: '←' }).click()
  await page.locator('.server.primary').waitFor()
  assert.notEqual((await primary()).address, address)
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

test('a command typed into the palette opens its dialog', async () => {
  const dialog = page.getByRole('dialog')
  await type(`downtime ${env.servers[3].address}`)
  await dialog.getByLabel('Reason').fill('a new disk')
  await confirm('Begin downtime')
  await page.getByText('a new disk').first().waitFor({ state: 'attached' })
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
