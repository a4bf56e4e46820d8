//! An allocator for threads that allocate and free many small objects, as the simulation does. Each thread
//! has one free list per size class. Blocks are never searched for, merged or returned to the system.
//!
//! A block stays with the thread that frees it. A thread's free blocks leak when it exits, which is
//! acceptable because a batch uses a few long-lived threads.

use std::{
    alloc::{GlobalAlloc, Layout, System},
    cell::Cell,
    ptr::{self, null_mut},
};

/// Granularity of size classes, and the maximum alignment.
const STEP: usize = 16;
/// Larger blocks come from the system allocator.
const LARGEST: usize = 1_024;
/// Size of each request to the system allocator.
const CHUNK: usize = 1 << 16;

/// A free block, which holds a pointer to the next one.
struct Free(*mut Free);

/// One thread's free memory.
struct Blocks {
    /// One free list per size class.
    free: [Cell<*mut Free>; LARGEST / STEP],
    /// Start and length of the unused part of the latest chunk.
    rest: Cell<(*mut u8, usize)>,
}

thread_local! {
    static BLOCKS: Blocks = const {
        Blocks { free: [const { Cell::new(null_mut()) }; LARGEST / STEP], rest: Cell::new((null_mut(), 0)) }
    };
}

/// The allocator.
pub struct Heap;

/// Returns the size class for a layout, or `None` if the system allocator serves it.
fn class(layout: Layout) -> Option<usize> {
    let small = layout.size().wrapping_sub(1) < LARGEST && layout.align() <= STEP;
    small.then(|| (layout.size() - 1) / STEP)
}

impl Blocks {
    fn take(&self, class: usize) -> *mut u8 {
        let first = self.free[class].get();
        if first.is_null() {
            return self.cut((class + 1) * STEP);
        }
        // SAFETY: `give` put this block on the list, and it has not been used since.
        self.free[class].set(unsafe { (*first).0 });
        first.cast()
    }

    /// Carves a new block from the current chunk.
    #[cold]
    fn cut(&self, size: usize) -> *mut u8 {
        let (mut from, mut left) = self.rest.get();
        if left < size {
            // SAFETY: `CHUNK` is not zero.
            from = unsafe { System.alloc(Layout::from_size_align_unchecked(CHUNK, STEP)) };
            left = CHUNK;
            if from.is_null() {
                return from;
            }
        }
        // SAFETY: at least `size` bytes are left of the chunk.
        self.rest.set((unsafe { from.add(size) }, left - size));
        from
    }

    fn give(&self, class: usize, block: *mut u8) {
        let block = block.cast::<Free>();
        // SAFETY: the caller owns the block, which has at least `STEP` bytes and is aligned to `STEP`.
        unsafe { block.write(Free(self.free[class].get())) };
        self.free[class].set(block);
    }
}

// SAFETY: a block has its class's size, which is at least the layout's. It lies in a chunk that is never
// freed, and is aligned to `STEP` like all sizes and chunks. It is on at most one list, from its `dealloc`
// until it is allocated again.
unsafe impl GlobalAlloc for Heap {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        match class(layout) {
            Some(class) => BLOCKS.with(|blocks| blocks.take(class)),
            // SAFETY: as the caller promises.
            None => unsafe { System.alloc(layout) },
        }
    }

    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        match class(layout) {
            Some(class) => BLOCKS.with(|blocks| blocks.give(class, block)),
            // SAFETY: the caller passes the original layout, so the system allocated the block.
            None => unsafe { System.dealloc(block, layout) },
        }
    }

    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        if class(layout).is_none() {
            // SAFETY: as the caller promises.
            return unsafe { System.alloc_zeroed(layout) };
        }
        // SAFETY: as the caller promises.
        let block = unsafe { self.alloc(layout) };
        if !block.is_null() {
            // SAFETY: the block has at least `layout.size()` bytes.
            unsafe { block.write_bytes(0, layout.size()) };
        }
        block
    }

    unsafe fn realloc(&self, block: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        // SAFETY: the caller promises that `size`, rounded up to the alignment, is no more than a layout may
        // have.
        let wanted = unsafe { Layout::from_size_align_unchecked(size, layout.align()) };
        match (class(layout), class(wanted)) {
            (Some(before), Some(after)) if before == after => return block,
            // SAFETY: both layouts belong to the system allocator.
            (None, None) => return unsafe { System.realloc(block, layout, size) },
            _ => {}
        }
        // SAFETY: the caller promises that `size` is not zero.
        let new = unsafe { self.alloc(wanted) };
        if !new.is_null() {
            // SAFETY: the blocks are distinct and large enough, and the caller owns the old one.
            unsafe {
                ptr::copy_nonoverlapping(block, new, layout.size().min(size));
                self.dealloc(block, layout);
            }
        }
        new
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn live_blocks_never_overlap() {
        let layouts: Vec<Layout> =
            (1..200).map(|n| Layout::from_size_align(n * 7, 1 << (n % 5)).expect("small")).collect();
        let mut live: Vec<(*mut u8, Layout, u8)> = Vec::new();
        for round in 0..20_000_usize {
            let layout = layouts[round * 31 % layouts.len()];
            let mark = round as u8;
            if round % 3 == 2 {
                let (block, layout, mark) = live.swap_remove(round * 17 % live.len());
                // SAFETY: the block is allocated with this layout.
                let bytes = unsafe { std::slice::from_raw_parts(block, layout.size()) };
                assert!(bytes.iter().all(|byte| *byte == mark));
                // SAFETY: the block is allocated with this layout.
                unsafe { Heap.dealloc(block, layout) };
                continue;
            }
            // SAFETY: no layout has size zero, and the block is filled before it is read.
            unsafe {
                let block = Heap.alloc(layout);
                assert_eq!(block as usize % layout.align(), 0);
                block.write_bytes(mark, layout.size());
                live.push((block, layout, mark));
            }
        }
        for (block, layout, mark) in live {
            let size = layout.size() * 3;
            // SAFETY: the block is allocated with this layout, and after `realloc` with the new size.
            unsafe {
                let grown = Heap.realloc(block, layout, size);
                let bytes = std::slice::from_raw_parts(grown, layout.size());
                assert!(bytes.iter().all(|byte| *byte == mark));
                Heap.dealloc(grown, Layout::from_size_align_unchecked(size, layout.align()));
            }
        }
    }
}
