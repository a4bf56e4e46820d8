// Builds src/web/page/policy-keys.js, the descriptions of the policy keys, from the comments in src/model/policy.rs.
//   node policy-keys.mjs            writes the file
//   node policy-keys.mjs --check    fails if it is out of date
import { readFileSync, writeFileSync } from 'node:fs'

const source = ['policy.rs', 'policy/environment.rs', 'policy/choices.rs'].map(file => readFileSync(new URL(`../../src/model/${file}`, import.meta.url), 'utf8')).join('')
const target = new URL('../../src/web/page/policy-keys.js', import.meta.url)

/** Returns the fields or variants of a type, or nothing if these files do not define it. @param {string} declaration */
function items(declaration) {
  const body = source.split(`pub ${declaration} {\n`)[1]?.split('\n}')[0] ?? ''
  return [...body.matchAll(/((?: *\/\/\/.*\n)+)(?: *#.*\n)* *(?:pub )?(\w+)(?:: (.*))?,/g)]
    .map(([, comment, name, type]) => ({ name, type, text: comment.replace(/\s*\/\/\/\s*/g, ' ').trim() }))
}

/** Returns the description without its default and its links, followed by the values of an enum. @param {{ type: string, text: string }} field */
function describe({ type, text }) {
  const values = items(`enum ${type}`).map(({ name, text }) => `\`${name.replace(/\B[A-Z]/g, '_$&').toLowerCase()}\`: ${text[0].toLowerCase()}${text.slice(1)}`)
  return [text.replace(/ Default (?!.* Default ).*$/, ''), ...values].join(' ').replace(/\[([^\]]*)\]\([^)]*\)/g, '$1')
}

const text = `// The description of each policy key. Generated from src/model/policy.rs by \`npm run policy\` in tests/page.

/** @type {Record<string, string>} */
export const DESCRIPTIONS = {
${[...items('struct Policy'), ...items('struct EnvironmentPolicy')].map(field => `  ${field.name}: ${JSON.stringify(describe(field))},\n`).join('')}}
`

if (!process.argv.includes('--check')) writeFileSync(target, text)
else if (readFileSync(target, 'utf8') !== text) {
  console.error('src/web/page/policy-keys.js is out of date; run `npm run policy` in tests/page')
  process.exitCode = 1
}
