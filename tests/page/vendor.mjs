// Builds src/web/page/preact.js (the web UI's only library) and licences.txt from the versions in package-lock.json.
//   node vendor.mjs            writes both files
//   node vendor.mjs --check    fails if they are out of date
import { build } from 'esbuild'
import { readFileSync, writeFileSync } from 'node:fs'

const page = new URL('../../src/web/page/', import.meta.url)
const folder = (/** @type {string} */ name) => new URL(`node_modules/${name}/`, import.meta.url)
const version = (/** @type {string} */ name) => JSON.parse(readFileSync(new URL('package.json', folder(name)), 'utf8')).version

const named = ['preact', 'htm'].map(name => `${name} ${version(name)}`)
const licences = ['preact', 'htm'].map((name, i) => `${named[i]}\n\n${readFileSync(new URL('LICENSE', folder(name)), 'utf8').trim()}\n`)
const made = await build({
  stdin: {
    contents: `
      import { h } from 'preact'
      import htm from 'htm'
      export { render, createContext } from 'preact'
      export { useContext, useEffect, useLayoutEffect, useMemo, useReducer, useRef, useState } from 'preact/hooks'
      export const html = htm.bind(h)`,
    resolveDir: import.meta.dirname,
  },
  bundle: true, minify: true, format: 'esm', write: false, target: 'es2022', legalComments: 'none',
})
const files = {
  'preact.js': `/* Made by tests/page/vendor.mjs of ${named.join(' and ')}; their licences stand in licences.txt. */\n${made.outputFiles[0].text}`,
  'licences.txt': licences.join('\n\n'),
}

for (const [name, text] of Object.entries(files)) {
  const file = new URL(name, page)
  if (!process.argv.includes('--check')) writeFileSync(file, text)
  else if (readFileSync(file, 'utf8') !== text) {
    console.error(`src/web/page/${name} is out of date; run \`npm run vendor\``)
    process.exitCode = 1
  }
}
