// Drag and drop of one or more rows with a mouse or pen. Touch input scrolls instead; touch and keyboard
// users have a dialog.

/** Distance in pixels that the pointer must move before a click becomes a drag. */
const DRAG_THRESHOLD = 6
/** The window scrolls while the pointer is within this many pixels of its edge. */
const SCROLL_MARGIN = 60

/**
 * @param {{ picked: (key: string) => { key: string, name: string }[], dropped: (keys: string[], target: string) => void }} on
 * @returns {(event: PointerEvent) => void} The tree's `pointerdown` handler. Rows and other drop targets have a `data-server` attribute.
 */
export function draggable({ picked, dropped }) {
  return start => {
    const tree = /** @type {HTMLElement} */ (start.currentTarget)
    const origin = /** @type {HTMLElement} */ (start.target).closest('[data-server]')
    if (!origin || start.button !== 0 || start.pointerType === 'touch') return
    const dragged = picked(origin.getAttribute('data-server') ?? '')
    if (!dragged.length) return
    /** @type {HTMLElement | undefined} */
    let ghost
    /** @type {Element | null} */
    let target = null

    const setTarget = (/** @type {Element | null} */ next) => {
      if (target === next) return
      target?.classList.remove('target')
      target = next
      target?.classList.add('target')
    }
    const move = (/** @type {PointerEvent} */ event) => {
      if (!ghost) {
        if (Math.hypot(event.clientX - start.clientX, event.clientY - start.clientY) < DRAG_THRESHOLD) return
        ghost = document.createElement('div')
        ghost.className = 'ghost'
        ghost.textContent = dragged.length === 1 ? dragged[0].name : `${dragged.length} servers`
        document.body.append(ghost)
        tree.classList.add('dragging')
      }
      ghost.style.transform = `translate(${event.clientX + 12}px, ${event.clientY + 12}px)`
      const below = document.elementFromPoint(event.clientX, event.clientY)?.closest('[data-server]') ?? null
      const isDragged = dragged.some(({ key }) => key === below?.getAttribute('data-server'))
      const allowed = dragged.length === 1 || below?.getAttribute('data-server') !== 'primary'
      setTarget(below && tree.contains(below) && !isDragged && allowed ? below : null)
      if (event.clientY < SCROLL_MARGIN) scrollBy(0, -SCROLL_MARGIN / 4)
      else if (event.clientY > innerHeight - SCROLL_MARGIN) scrollBy(0, SCROLL_MARGIN / 4)
    }
    const end = (/** @type {Event} */ event) => {
      if (event instanceof KeyboardEvent && event.key !== 'Escape') return
      removeEventListener('pointermove', move)
      removeEventListener('pointerup', end)
      removeEventListener('pointercancel', end)
      removeEventListener('keydown', end, true)
      if (!ghost) return
      ghost.remove()
      tree.classList.remove('dragging')
      // Suppress the click event that follows a drag.
      const swallow = (/** @type {Event} */ click) => click.stopPropagation()
      addEventListener('click', swallow, true)
      setTimeout(() => removeEventListener('click', swallow, true))
      const onto = target?.getAttribute('data-server')
      setTarget(null)
      if (onto && event.type === 'pointerup') dropped(dragged.map(({ key }) => key), onto)
    }
    addEventListener('pointermove', move)
    addEventListener('pointerup', end)
    addEventListener('pointercancel', end)
    addEventListener('keydown', end, true)
  }
}
