// The real Chromium, as a person has it: what it is shown, what it must never say, and pictures of what it saw.
import { mkdirSync, readFileSync } from 'node:fs'
import { chromium } from 'playwright-core'

export const CHROMIUM = process.env.CHROMIUM ?? '/usr/bin/chromium'
const pictures = new URL('../../target/page/', import.meta.url).pathname
const axe = readFileSync(new URL('node_modules/axe-core/axe.min.js', import.meta.url), 'utf8')

export const launch = () => chromium.launch({ executablePath: CHROMIUM, args: ['--no-sandbox'] })

/**
 * A tab that fails the test where the page raised an error, broke its security policy or asked another host.
 * @param {import('playwright-core').Browser} browser @param {string} url @param {{ phone?: boolean, dark?: boolean }} [how]
 */
export async function visit(browser, url, { phone = false, dark = false } = {}) {
  const context = await browser.newContext({ viewport: phone ? { width: 390, height: 800 } : { width: 1280, height: 800 }, hasTouch: phone, colorScheme: dark ? 'dark' : 'light', reducedMotion: 'no-preference' })
  const page = await context.newPage()
  /** @type {string[]} */
  const wrong = []
  page.on('pageerror', error => wrong.push(error.stack ?? error.message))
  // A refusal and a node that is gone are told by the browser, too.
  page.on('console', said => said.type() === 'error' && !said.text().startsWith('Failed to load resource') && wrong.push(said.text()))
  page.on('request', asked => asked.url().startsWith(new URL(url).origin) || wrong.push(`asked ${asked.url()}`))
  await page.goto(url)
  return Object.assign(page, { wrong })
}

/**
 * What the page itself works, in milliseconds of a processor: the same on a busy machine. Gives the sum since the last call.
 * @param {import('playwright-core').Page} page
 */
export async function toil(page) {
  const session = await page.context().newCDPSession(page)
  await session.send('Performance.enable', { timeDomain: 'threadTicks' })
  const spent = async () => {
    const { metrics } = await session.send('Performance.getMetrics')
    return 1000 * (metrics.find(({ name }) => name === 'TaskDuration')?.value ?? NaN)
  }
  let before = await spent()
  return async () => {
    const now = await spent(), sum = now - before
    before = now
    return sum
  }
}

/** @param {import('playwright-core').Page} page @param {string} name */
export async function picture(page, name) {
  mkdirSync(pictures, { recursive: true })
  await page.screenshot({ path: `${pictures}${name}.png`, animations: 'disabled' })
}

/**
 * What hinders people who do not see, or see little: rules of WCAG 2.2 AA that are broken.
 * @param {import('playwright-core').Page} page @param {string[]} [rules] Only these.
 */
export async function hindrances(page, rules) {
  // The page's own policy forbids a script from outside; a debugger's is none.
  if (!await page.evaluate(() => 'axe' in window)) await page.evaluate(axe)
  const { violations } = await page.evaluate(runOnly => /** @type {any} */ (window).axe.run({ resultTypes: ['violations'], ...runOnly && { runOnly } }), rules)
  return violations.map((/** @type {any} */ rule) => `${rule.impact} ${rule.id}: ${rule.nodes.map((/** @type {any} */ node) => `${node.target} ${node.failureSummary}`).join('; ')}`)
}
