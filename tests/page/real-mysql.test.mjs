// Runs the end-to-end tests on MySQL too.
process.env.FLAVOR = 'mysql'
await import('./real.test.mjs')
export {}
