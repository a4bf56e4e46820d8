// The worst replication lag of a cluster, with a small chart. Nodes keep no history of lag, so the chart shows
// what this browser tab has seen.

import { html, useMemo } from './preact.js'
import { formatDuration } from './words.js'

/** @import { Cluster } from 'api' */
/** @typedef {{ at: number, seconds: number | undefined }} Sample */

/** The chart covers the time since its first sample, within these limits. */
const MIN_SPAN_MS = 10_000, MAX_SPAN_MS = 300_000
/** Samples that are further apart are not connected. */
const GAP_MS = 15_000
/** The smallest top of the scale, so that one second of lag does not look like a peak. */
const MIN_SCALE_S = 5
const WIDTH = 96, HEIGHT = 26, MARGIN = 3

/** The samples of each cluster, oldest first. @type {Map<string, Sample[]>} */
const history = new Map()

/** Adds a sample, and returns the cluster's recent samples. @param {string} cluster @param {number | undefined} seconds */
function record(cluster, seconds) {
  const at = Date.now()
  const samples = [...(history.get(cluster) ?? []).filter(sample => at - sample.at <= MAX_SPAN_MS), { at, seconds }]
  history.set(cluster, samples)
  return samples
}

/** @param {number | undefined} seconds */
export const formatLag = seconds => seconds === undefined ? 'unknown' : seconds === 0 ? '0 s' : formatDuration(1000 * seconds)

/** @param {{ samples: Sample[] }} props */
function Sparkline({ samples }) {
  const last = samples[samples.length - 1]
  const span = Math.max(MIN_SPAN_MS, last.at - samples[0].at)
  const peak = Math.max(0, ...samples.map(sample => sample.seconds ?? 0))
  const x = (/** @type {number} */ at) => (WIDTH - MARGIN - (WIDTH - MARGIN) * (last.at - at) / span).toFixed(1)
  const y = (/** @type {number} */ seconds) => (HEIGHT - MARGIN - (HEIGHT - 2 * MARGIN) * seconds / Math.max(peak, MIN_SCALE_S)).toFixed(1)
  const line = samples.map(({ at, seconds }, index) => {
    const previous = samples[index - 1]
    const isConnected = previous?.seconds !== undefined && at - previous.at < GAP_MS
    return seconds === undefined ? '' : `${isConnected ? 'L' : 'M'}${x(at)} ${y(seconds)}`
  }).join('')
  const label = `Peak of ${formatLag(peak)} in the last ${formatDuration(Math.max(1000, last.at - samples[0].at))}`
  return html`<svg class="sparkline" width=${WIDTH} height=${HEIGHT} role="img">
    <title>${label}</title>
    <path class="axis" d=${`M0 ${y(0)}H${WIDTH - MARGIN}`} /><path d=${line} />
    ${last.seconds !== undefined && html`<circle cx=${x(last.at)} cy=${y(last.seconds)} r="2.5" />`}
  </svg>`
}

/** @param {{ cluster: string, seconds: number | undefined, response: object }} props Each new `response` adds one sample. */
export function Lag({ cluster, seconds, response }) {
  const samples = useMemo(() => record(cluster, seconds), [cluster, response])
  return html`<span class="lag-chart"><span class="lag-value ${seconds === undefined ? 'quiet' : ''}">${formatLag(seconds)}</span>
    ${samples.some(sample => sample.seconds !== undefined) && html`<${Sparkline} samples=${samples} />`}</span>`
}

/** Shows the same figure as the overview, computed from the full description of a cluster. @param {{ info: Cluster }} props */
export function ClusterLag({ info }) {
  const lags = info.members.flatMap(({ live, role }) => live?.fresh && live.lag_s !== undefined && role !== 'ROLE_PRIMARY' ? [Math.max(0, live.lag_s - (live.delay_s ?? 0))] : [])
  return html`<span class="lag-chart"><span class="quiet">Worst lag</span> <${Lag} cluster=${info.cluster} seconds=${lags.length ? Math.max(...lags) : undefined} response=${info} /></span>`
}
