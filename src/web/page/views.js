// Everything that the overview does not need. lazy.js loads this module on demand.

export { Audit } from './audit.js'
export { Cluster } from './cluster.js'
export { Dialog, openDialog } from './dialog.js'
export { FailoverPlan } from './failover-plan.js'
export { Nodes } from './nodes.js'
export { operations } from './operations.js'
export { openPalette, Palette } from './palette.js'
export { Policy } from './policy.js'
export { Recoveries, Recovery } from './recovery.js'
export { Server } from './server.js'
