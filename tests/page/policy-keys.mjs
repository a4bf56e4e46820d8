// Builds src/web/page/policy-keys.js, the descriptions of the policy keys, from the comments in src/model/policy.rs.
//   node policy-keys.mjs            writes the file
//   node policy-keys.mjs --check    fails if it is out of date
import { readFileSync, writeFileSync } from 'node:fs'

const source = ['policy.rs', 'policy/choices.rs'].map(file => readFileSync(new URL(`../../src/model/${file}`, import.meta.url), 'utf8')).join('')
const target = new URL('../../src/web/page/policy-keys.js', import.meta.url)

/** Returns each commented item that matches `item`, whose groups are a name and a type. @param {string} body @param {RegExp} item */
function entries(body, item) {
  return [...body.matchAll(new RegExp(String.raw`((?: *///.*\n)+)(?: *#.*\n)* *${item.source}`, 'g'))]
    .map(([, comment, name, type]) => ({ name, type, text: comment.replace(/\s*\/\/\/\s*/g, ' ').trim() }))
}

/** Returns the variants of an enum, or nothing if these files do not define it. @param {string} type */
const variants = type => entries(source.split(`pub enum ${type} {\n`)[1]?.split('\n}')[0] ?? '', /(\w+),/)

/** Returns the description without its links, followed by the values of an enum. @param {{ type: string, text: string }} field */
function describe({ type, text }) {
  const values = variants(type).map(({ name, text }) => `\`${name.replace(/\B[A-Z]/g, '_$&').toLowerCase()}\`: ${text[0].toLowerCase()}${text.slice(1)}`)
  return [text, ...values].join(' ').replace(/\[([^\]]*)\]\([^)]*\)/g, '$1')
}

const text = `// The description of each policy key. Generated from src/model/policy.rs by \`npm run policy\` in tests/page.

/** @type {Record<string, string>} */
export const DESCRIPTIONS = {
${entries(source.split('keys::declare! {')[1], /(\w+): (.*?) =/).map(field => `  ${field.name}: ${JSON.stringify(describe(field))},\n`).join('')}}
`

if (!process.argv.includes('--check')) writeFileSync(target, text)
else if (readFileSync(target, 'utf8') !== text) {
  console.error('src/web/page/policy-keys.js is out of date; run `npm run policy` in tests/page')
  process.exitCode = 1
}
