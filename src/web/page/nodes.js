// The nodes view: which node is the leader, which are unreachable, and whether the group still has a quorum.

import { openDialog } from './dialog.js'
import { operations } from './operations.js'
import { html } from './preact.js'
import { useRead } from './reads.js'
import { enumLabel, formatDuration } from './words.js'

/** @import { GroupStatus } from 'api' */

/** Returns the headline about the group's quorum. @param {GroupStatus} status @returns {{ level: string, title: string, text: string }} */
export function quorumStatus(status) {
  if (status.wiped) return { level: 'bad', title: 'This node lost its data', text: status.wiped }
  if (!status.initialised) return { level: 'note', title: 'This node is not in a group yet', text: 'Create one with: quorate nodes init' }
  const voters = status.nodes.filter(node => node.voter)
  const quorum = Math.floor(voters.length / 2) + 1
  const unreachable = voters.filter(node => node.role === 'NODE_ROLE_UNREACHABLE')
  if (!status.leader) return { level: 'bad', title: 'The group has no leader', text: `Automatic recovery is unavailable until ${quorum} of ${voters.length} nodes can reach each other.` }
  const spare = voters.length - unreachable.length - quorum
  if (!unreachable.length) return { level: 'good', title: `All ${voters.length} nodes are reachable`, text: spare ? `The group keeps its quorum if ${spare} of them fail${spare === 1 ? 's' : ''}.` : 'The group loses its quorum if any node fails.' }
  return { level: spare > 0 ? 'warn' : 'bad', title: `Node ${unreachable.map(node => node.id).join(', ')} is unreachable`, text: spare > 0 ? `Failover still works. The group can lose ${spare} more and keep its quorum.` : 'Failover still works, but the group loses its quorum if one more node fails.' }
}

export function Nodes() {
  const { value: status, error } = useRead('Nodes', 'Status', {}, { every: 1500, on: event => event.kind === 'group' })
  if (!status) return html`<p class="quiet">${error?.message ?? 'Loading …'}</p>`
  const summary = quorumStatus(status)
  return html`
    <section class="verdict ${summary.level}" aria-live="polite"><h1>${summary.title}</h1><p>${summary.text}</p></section>
    <p class="quiet">Group ${status.group}, term ${status.term}, log index ${status.log_index}, answered by node ${status.answered_by}</p>
    <table class="settings">
      <thead><tr><th>Node</th><th>Role</th><th>Address</th><th>Datacenter</th><th>Last contact</th><th>Applied</th><th>Version</th><th><span class="sr-only">Actions</span></th></tr></thead>
      <tbody>${status.nodes.map(node => html`<tr key=${node.id} class=${node.role === 'NODE_ROLE_UNREACHABLE' ? 'bad' : ''}>
        <td>${node.id}</td><td>${enumLabel(node.role)}${!node.voter && node.role !== 'NODE_ROLE_LEARNER' ? ', non-voting' : ''}</td><td class="name">${node.address}</td><td>${node.datacenter}</td>
        <td class="number">${node.heard_ms === undefined ? '' : `${formatDuration(node.heard_ms)} ago`}</td><td class="number">${node.applied ?? ''}</td><td>${node.version}</td>
        <td>${node.role === 'NODE_ROLE_FOLLOWER' && node.voter && html`<button onClick=${() => openDialog(operations.leader({ to: node.id }))}>Make leader</button>`}</td>
      </tr>`)}</tbody>
    </table>`
}
