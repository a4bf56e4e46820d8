// The cluster view: problems, the latest recovery, the live replication tree and the available actions.

import { ask } from './dialog.js'
import { Runbook } from './guide.js'
import { Lines } from './happened.js'
import { useLive } from './live.js'
import { operations } from './operations.js'
import { html, useRef, useState } from './preact.js'
import { useRead } from './reads.js'
import { go, to } from './routes.js'
import { awaits, told } from './situation.js'
import { colours, Tree } from './tree.js'
import { ago, nameOf, span } from './words.js'

/** @import { Cluster as Facts, Member, Problem, RecoveryRecord } from 'api' */

const DURABILITY = { async: 'asynchronous', semi_sync: 'semi-sync', unprotected: 'semi-sync degraded' }

/** @param {{ problem: Problem }} props */
export const Trouble = ({ problem }) => html`<article class="card ${problem.severity === 'critical' ? 'bad' : problem.severity === 'warning' ? 'look' : 'note'}">
  <p><strong>${problem.text}</strong></p>
  <p class="quiet"><code>${problem.code}</code>, detected by node ${problem.nodes.join(', ')}. ${problem.repair !== 'nothing' ? 'It is repaired automatically once a majority of nodes agrees.' : 'It needs manual repair.'}</p>
  <${Runbook} code=${problem.code} />
</article>`

/** Shows the latest recovery while it is running, in cooldown or unacknowledged. @param {{ record: RecoveryRecord, facts: Facts }} props */
function Done({ record, facts }) {
  const running = record.state === 'RECOVERY_STATE_RUNNING'
  const block = facts.blocks.find(block => block.recovery === record.id)
  if (!running && !block && !awaits(record)) return null
  const tone = running ? 'busy' : record.state === 'RECOVERY_STATE_FAILED' ? 'bad' : 'look'
  return html`<article class="card ${tone}">
    <p><strong>${told(record)}</strong> <span class="quiet">${ago(record.started_unix_ms)}</span></p>
    ${record.lost && html`<p class="loss">Lost transactions: <code>${record.lost}</code></p>`}
    ${record.unprotected && html`<p class="loss">${record.unprotected}</p>`}
    ${block && html`<p>Cooldown: automatic failover is blocked for another ${span(block.left_ms)}, or until you acknowledge this recovery.</p>`}
    <p class="actions">
      ${!running && html`<button class="main" onClick=${() => ask(operations.acknowledge({ recovery: record.id }))}>Acknowledge</button>`}
      <a class="button" href=${to('recovery', record.id)}>View details</a>
    </p>
  </article>`
}

/** Shows the settings and conditions that prevent automatic recovery. @param {{ facts: Facts, name: string }} props */
function Held({ facts, name }) {
  const about = { cluster: facts.cluster, name }
  const off = facts.recoveries && !facts.recoveries.enabled
  return html`
    ${off && html`<article class="card note"><p><strong>Automatic recovery is disabled.</strong> ${facts.recoveries?.by}: ${facts.recoveries?.why}</p>
      <p class="actions"><button onClick=${() => ask(operations.recoveries({ ...about, enabled: true }))}>Enable</button></p></article>`}
    ${facts.maintenance && html`<article class="card note"><p><strong>In maintenance for another ${span(facts.maintenance.left_ms)}.</strong> ${facts.maintenance.by}: ${facts.maintenance.why}</p>
      <p class="actions"><button onClick=${() => ask(operations.maintenanceEnd(about))}>End maintenance</button></p></article>`}
    ${!off && !facts.maintenance && facts.paused.filter(({ reason }) => !['CLUSTER_BLOCKED', 'SLOT_HELD'].includes(reason))
      .map(refusal => html`<article class="card note"><p><strong>Automatic recovery is suspended:</strong> ${refusal.text}</p></article>`)}`
}

/** @param {{ name: string }} props */
export function Cluster({ name: asked }) {
  const id = useRef('')
  const concerns = (/** @type {{ cluster: string, alias: string }} */ event) => !event.cluster || [asked, id.current].includes(event.cluster) || event.alias === asked
  const { value: facts, error } = useRead('Topology', 'GetCluster', { cluster: asked }, { every: 1000, on: concerns })
  const { value: list } = useRead('Recovery', 'ListRecoveries', { cluster: asked, limit: 5 }, { on: concerns })
  const { events } = useLive()
  const [chosen, choose] = useState(/** @type {string[]} */ ([]))
  if (!facts) return html`<p class="quiet">${error?.message ?? 'Looking …'}</p>`

  id.current = facts.cluster
  const name = nameOf(facts)
  const about = { cluster: facts.cluster, name }
  const last = list?.recoveries[0]
  const members = facts.members.filter(member => chosen.includes(member.server))
  const where = [...colours(facts.members)]
  const own = events.filter(event => event.cluster === facts.cluster).slice(-15).reverse()
  const move = (/** @type {Member[]} */ moved, /** @type {Member | undefined} */ target) =>
    ask(operations.move({ ...about, servers: moved.map(member => member.address), below: target?.address }))

  return html`
    <header class="title">
      <h1>${name}</h1>
      <p class="quiet">${facts.flavor === 'mariadb' ? 'MariaDB' : 'MySQL'}, ${DURABILITY[/** @type {keyof typeof DURABILITY} */ (facts.durability?.mode)] ?? ''}${facts.durability?.may_start_writable?.length ? ' (conditionally protected)' : ''}${facts.primary ? html`, primary <span class="name">${facts.primary}</span>` : ', no primary'}</p>
      <p class="actions">
        <button onClick=${() => ask(operations.switchover(about))}>Switch over</button>
        <button onClick=${() => ask(operations.failover(about))}>Force failover</button>
        <button onClick=${() => ask(operations.semiSync({ ...about, acks: facts.durability?.acks || 1 }))}>Semi-sync</button>
        ${!facts.maintenance && html`<button onClick=${() => ask(operations.maintenance(about))}>Maintenance</button>`}
        <a class="button" href=${to('plan', name)}>Failover plan</a>
      </p>
    </header>
    ${last && html`<${Done} record=${last} facts=${facts} />`}
    ${facts.problems.map(problem => html`<${Trouble} key=${problem.code + problem.server} problem=${problem} />`)}
    <${Held} facts=${facts} name=${name} />
    ${!facts.problems.length && facts.recovery === undefined && !facts.blocks.length && html`<p class="fine">No problems detected.</p>`}
    <section aria-label="Servers">
      <div class="tools">
        ${where.length > 1 && where.map(([dc, colour]) => html`<span class="legend"><i class="dc ${colour}"></i>${dc}</span>`)}
        ${members.length > 0 ? html`
          <strong>${members.length} selected</strong>
          <button onClick=${() => move(members, undefined)}>Move below …</button>
          <button onClick=${() => ask(operations.drain({ servers: members.map(member => member.address) }))}>Drain</button>
          <button onClick=${() => choose([])}>Clear selection</button>`
        : html`<span class="quiet wide">Drag a server onto its new source. Ctrl-click or press Space to select several.</span>`}
      </div>
      <${Tree} members=${facts.members} label=${`Servers of ${name}`} chosen=${members}
        choose=${(/** @type {Member[]} */ some) => choose(some.map(member => member.server))}
        open=${(/** @type {Member} */ member) => go(to('server', name, member.address))} move=${move}
        promote=${(/** @type {Member} */ member) => ask(operations.switchover({ ...about, to: member.address }))} />
    </section>
    <section><h2>Recent events</h2><${Lines} events=${own} /></section>`
}
