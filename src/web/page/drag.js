// Drag and drop of one or more servers with a mouse or pen. Touch input scrolls instead; touch and keyboard
// users have a dialog.

/** Distance in pixels that the pointer must move before a click becomes a drag. */
const DRAG_THRESHOLD = 6
/** The view scrolls while the pointer is within this many pixels of its edge. */
const SCROLL_MARGIN = 48
/** Pixels scrolled in each frame. */
const SCROLL_STEP = 12

/** Returns how far to scroll along one axis. @param {number} position @param {number} start @param {number} end */
const scrollStep = (position, start, end) => position < start + SCROLL_MARGIN ? -SCROLL_STEP : position > end - SCROLL_MARGIN ? SCROLL_STEP : 0

/**
 * @param {{ picked: (key: string) => { key: string, name: string, promotable: boolean }[], dropped: (keys: string[], target: string) => void,
 *   hold: (held: boolean) => void }} on `hold` is called when the button is pressed on a server, and when it is released.
 * @returns {(event: PointerEvent) => void} The topology's `pointerdown` handler. Servers and other drop targets have a `data-server` attribute.
 */
export function draggable({ picked, dropped, hold }) {
  return start => {
    const frame = /** @type {HTMLElement} */ (start.currentTarget)
    const origin = /** @type {HTMLElement} */ (start.target).closest('[data-server]')
    if (!origin || start.button !== 0 || start.pointerType === 'touch') return
    const dragged = picked(origin.getAttribute('data-server') ?? '')
    if (!dragged.length) return
    const name = dragged.length === 1 ? dragged[0].name : `${dragged.length} servers`
    const graph = frame.querySelector('.graph')
    const ghost = Object.assign(document.createElement('div'), { className: 'drag-ghost' })
    const caption = document.createElement('span')
    ghost.append(caption, Object.assign(document.createElement('small'), { textContent: 'Updates are paused. Esc cancels.' }))
    const listeners = new AbortController()
    let pointer = start
    /** @type {Element | null} */
    let target = null

    // A server that is sliding to a new position stays where it is until the button is released.
    const animations = frame.getAnimations({ subtree: true })
    animations.forEach(animation => animation.pause())
    // A connection banner that appears meanwhile must not push the page down.
    const banner = /** @type {HTMLElement | null} */ (document.querySelector('#page > [role=alert]'))
    banner?.style.setProperty('height', `${banner.getBoundingClientRect().height}px`)
    hold(true)

    const findTarget = () => {
      const below = document.elementFromPoint(pointer.clientX, pointer.clientY)?.closest('[data-server]') ?? null
      const next = frame.contains(below) && !dragged.some(({ key }) => key === below?.getAttribute('data-server')) ? below : null
      if (next !== target) target?.removeAttribute('data-target')
      target = next
      target?.setAttribute('data-target', '')
      const source = target?.getAttribute('data-address')
      const text = source ? `Move ${name} below ${source}` : target ? `Promote ${name}` : name
      if (caption.textContent !== text) caption.textContent = text
    }
    const scroll = () => {
      if (listeners.signal.aborted) return
      const box = graph?.getBoundingClientRect()
      if (box) graph?.scrollBy(scrollStep(pointer.clientX, box.left, box.right), 0)
      scrollBy(0, scrollStep(pointer.clientY, 0, innerHeight))
      findTarget()
      requestAnimationFrame(scroll)
    }
    const move = (/** @type {PointerEvent} */ event) => {
      pointer = event
      if (!ghost.isConnected) {
        if (Math.hypot(event.clientX - start.clientX, event.clientY - start.clientY) < DRAG_THRESHOLD) return
        document.body.append(ghost)
        frame.dataset.dragging = dragged.length === 1 && dragged[0].promotable ? 'promotable' : ''
        origin.setAttribute('data-dragged', '')
        requestAnimationFrame(scroll)
      }
      findTarget()
      ghost.style.transform = `translate(${Math.min(event.clientX + 14, innerWidth - ghost.offsetWidth - 20)}px, ${event.clientY + 14}px)`
    }
    const end = (/** @type {Event} */ event) => {
      if (event instanceof KeyboardEvent && event.key !== 'Escape') return
      listeners.abort()
      animations.forEach(animation => animation.playState === 'paused' && animation.play())
      banner?.style.removeProperty('height')
      hold(false)
      if (!ghost.isConnected) return
      ghost.remove()
      delete frame.dataset.dragging
      origin.removeAttribute('data-dragged')
      target?.removeAttribute('data-target')
      // Suppress the click that follows a drag. After Escape, that click comes only when the button is released.
      const swallow = (/** @type {Event} */ click) => click.stopPropagation()
      const stopSwallowing = () => setTimeout(() => removeEventListener('click', swallow, true))
      addEventListener('click', swallow, true)
      if (event.type === 'keydown') addEventListener('pointerup', stopSwallowing, { once: true })
      else stopSwallowing()
      const onto = target?.getAttribute('data-server')
      if (onto && event.type === 'pointerup') dropped(dragged.map(({ key }) => key), onto)
    }
    const { signal } = listeners
    addEventListener('pointermove', move, { signal })
    for (const type of ['pointerup', 'pointercancel', 'contextmenu', 'keydown']) addEventListener(type, end, { signal, capture: true })
    addEventListener('blur', end, { signal })
  }
}
