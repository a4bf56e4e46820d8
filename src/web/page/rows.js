// A virtualized list: rows have equal height, and only those near the viewport are in the DOM. The tree uses
// it too. A row that changes its position is animated.

import { html, useEffect, useLayoutEffect, useRef, useState } from './preact.js'

/** @import { VNode } from './preact.js' */

/** Rows rendered beyond each edge of the window. */
const OVERSCAN = 12
const MOVE = { duration: 700, easing: 'cubic-bezier(.3, 0, .2, 1)' }

const reducedMotion = matchMedia('(prefers-reduced-motion: reduce)')

/**
 * @template {{ key: string }} Item
 * @param {{ items: Item[], row: (item: Item, index: number) => VNode, keep?: string, attributes?: object }} props
 *   `row` returns an element with the class `row`. `keep` is the key of a row that stays rendered outside the viewport.
 */
export function Rows({ items, row, keep, attributes = {} }) {
  const list = useRef(/** @type {HTMLElement | null} */ (null))
  const positions = useRef(/** @type {Map<string, number>} */ (new Map()))
  const [{ first, count, height }, setViewport] = useState({ first: 0, count: 40, height: 44 })

  useLayoutEffect(() => {
    const measure = () => {
      const element = list.current
      if (!element) return
      const height = parseFloat(getComputedStyle(element).getPropertyValue('--row')) || 44
      const above = Math.max(0, -element.getBoundingClientRect().top)
      // Round down to a multiple, so that most scroll events cause no render.
      const first = Math.floor(above / height / OVERSCAN) * OVERSCAN
      const count = Math.ceil(innerHeight / height) + OVERSCAN
      setViewport(last => last.first === first && last.count === count && last.height === height ? last : { first, count, height })
    }
    measure()
    addEventListener('scroll', measure, { passive: true })
    addEventListener('resize', measure)
    return () => {
      removeEventListener('scroll', measure)
      removeEventListener('resize', measure)
    }
  }, [])

  const from = Math.max(0, Math.min(first, items.length) - OVERSCAN), until = first + count + OVERSCAN
  const shown = items.map((item, index) => ({ item, index })).filter(({ item, index }) => (index >= from && index < until) || item.key === keep)

  useEffect(() => {
    const before = positions.current
    positions.current = new Map(items.map((item, index) => [item.key, index]))
    if (!before.size || reducedMotion.matches || !list.current) return
    for (const element of /** @type {NodeListOf<HTMLElement>} */ (list.current.querySelectorAll(':scope > [data-key]'))) {
      const key = element.dataset.key ?? ''
      const oldIndex = before.get(key), newIndex = positions.current.get(key) ?? 0
      if (oldIndex === newIndex) continue
      // A row that moves a long way slides in from the edge of the window.
      const offset = Math.max(-count, Math.min(count, (oldIndex ?? newIndex) - newIndex)) * height
      element.animate(oldIndex === undefined ? [{ opacity: 0 }, {}] : [{ translate: `0 ${offset}px` }, { translate: '0 0' }], MOVE)
    }
  }, [items.map(item => item.key).join('\n')])

  return html`<div ref=${list} class="rows" style=${{ height: `${items.length * height}px` }} ...${attributes}>
    ${shown.map(({ item, index }) => html`<div key=${item.key} data-key=${item.key} class="row-slot" role="presentation"
      style=${{ transform: `translateY(${index * height}px)` }}>${row(item, index)}</div>`)}
  </div>`
}

/** Scrolls a row into view, whether or not it is rendered. @param {HTMLElement | null} list @param {number} index */
export function scrollToRow(list, index) {
  if (!list) return
  const height = parseFloat(getComputedStyle(list).getPropertyValue('--row')) || 44
  const top = list.getBoundingClientRect().top + index * height
  const header = 64
  if (top < header) scrollBy(0, top - header)
  else if (top + height > innerHeight) scrollBy(0, top + height - innerHeight)
}
