//! The global allocator: mimalloc, which is built for many small allocations of mixed sizes from several threads.
//!
//! The crate `mimalloc` passes an alignment with every allocation. mimalloc 3 then adds a margin unless the size is a
//! power of two, so a block of 1,792 bytes takes 2,048. This allocator passes the alignment only if it is unusual.

use std::alloc::{GlobalAlloc, Layout};

use libmimalloc_sys as mi;

/// Every block of mimalloc has at least this alignment.
const PLAIN_ALIGN: usize = size_of::<usize>();

#[global_allocator]
static ALLOCATOR: Allocator = Allocator;

/// Allocates with mimalloc, and passes only alignments above the size of a pointer.
struct Allocator;

// SAFETY: mimalloc returns null or a block of at least the requested size. The block has the requested alignment,
// either because it was passed or because every block has it.
unsafe impl GlobalAlloc for Allocator {
    #[inline]
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        // SAFETY: the alignment of a layout is a power of two.
        unsafe {
            match layout.align() {
                ..=PLAIN_ALIGN => mi::mi_malloc(layout.size()).cast(),
                align => mi::mi_malloc_aligned(layout.size(), align).cast(),
            }
        }
    }

    #[inline]
    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        // SAFETY: the alignment of a layout is a power of two.
        unsafe {
            match layout.align() {
                ..=PLAIN_ALIGN => mi::mi_zalloc(layout.size()).cast(),
                align => mi::mi_zalloc_aligned(layout.size(), align).cast(),
            }
        }
    }

    #[inline]
    unsafe fn realloc(&self, block: *mut u8, layout: Layout, new_size: usize) -> *mut u8 {
        // SAFETY: the caller guarantees that this allocator has returned the block for this layout.
        unsafe {
            match layout.align() {
                ..=PLAIN_ALIGN => mi::mi_realloc(block.cast(), new_size).cast(),
                align => mi::mi_realloc_aligned(block.cast(), new_size, align).cast(),
            }
        }
    }

    #[inline]
    unsafe fn dealloc(&self, block: *mut u8, _: Layout) {
        // SAFETY: the caller guarantees that this allocator has returned the block.
        unsafe { mi::mi_free(block.cast()) }
    }
}

/// Returns unused memory to the operating system, both from the calling thread's heap and from the shared pool.
pub fn release_memory() {
    // SAFETY: the function has no preconditions.
    unsafe { mi::mi_collect(true) };
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn blocks_are_aligned_before_and_after_they_grow() {
        for align in [1, 8, 16, 64, 4096] {
            for size in [1, 8, 24, 40, 100, 5000] {
                let layout = |size| Layout::from_size_align(size, align).unwrap();
                // SAFETY: the sizes are not zero, and each block is used with its layout.
                unsafe {
                    let block = Allocator.alloc_zeroed(layout(size));
                    assert_eq!((block.addr() % align, *block.add(size - 1)), (0, 0), "{size} {align}");
                    let grown = Allocator.realloc(block, layout(size), 3 * size);
                    assert_eq!((grown.addr() % align, *grown.add(size - 1)), (0, 0), "{size} {align}");
                    Allocator.dealloc(grown, layout(3 * size));
                }
            }
        }
    }

    #[test]
    fn a_full_leaf_of_the_index_gets_no_margin() {
        let leaves: Vec<Vec<u64>> = (0..1000).map(|_| Vec::with_capacity(1792 / 8)).collect();
        // SAFETY: the global allocator has returned the blocks.
        let usable = |leaf: &Vec<u64>| unsafe { mi::mi_usable_size(leaf.as_ptr().cast()) };
        assert_eq!(leaves.iter().map(usable).max(), Some(1792));
    }
}
