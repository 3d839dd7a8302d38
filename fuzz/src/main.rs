//! Runs the target named by `FUZZ_TARGET` under libFuzzer, after writing its seeds to `FUZZ_CORPUS`.

#![no_main]

use std::alloc::{GlobalAlloc, Layout, System};
use std::sync::LazyLock;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use kafka::batch::NATIVE_BYTES_MAX;
use malachi_fuzz::{TARGETS, Target};
use types::limits::BATCH_ENVELOPE_BYTES;

static TARGET: LazyLock<&Target> = LazyLock::new(|| {
    let name = std::env::var("FUZZ_TARGET").unwrap_or_default();
    TARGETS.iter().find(|target| target.name == name).expect("FUZZ_TARGET names a target")
});

/// Fails oversized allocations, which aborts the process. libFuzzer's own limits need a sanitizer, or see
/// only the memory that is touched.
struct Limited {
    bytes_max: AtomicUsize,
}

#[global_allocator]
static ALLOCATOR: Limited = Limited { bytes_max: AtomicUsize::new(usize::MAX) };

#[allow(unsafe_code, reason = "each call is passed on to the system allocator, or fails")]
unsafe impl GlobalAlloc for Limited {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        if layout.size() > self.bytes_max.load(Relaxed) {
            std::ptr::null_mut()
        } else {
            unsafe { System.alloc(layout) }
        }
    }

    unsafe fn dealloc(&self, pointer: *mut u8, layout: Layout) {
        unsafe { System.dealloc(pointer, layout) }
    }
}

fn prepare() {
    if TARGET.name.starts_with("kafka-") {
        // A connection may reserve a whole frame.
        let has_frames = TARGET.name == "kafka-connection";
        let largest = NATIVE_BYTES_MAX + if has_frames { BATCH_ENVELOPE_BYTES } else { 0 };
        ALLOCATOR.bytes_max.store(2 * largest, Relaxed);
    }
    if TARGET.name == "schema-record" {
        ALLOCATOR.bytes_max.store(schema::limits::MEMORY_BYTES_MAX, Relaxed);
    }
    let Ok(corpus) = std::env::var("FUZZ_CORPUS") else { return };
    for (index, seed) in (TARGET.seeds)().iter().enumerate() {
        std::fs::write(format!("{corpus}/seed-{index}"), seed).expect("the corpus directory is writable");
    }
}

libfuzzer_sys::fuzz_target!(init: prepare(), |input: &[u8]| {
    (TARGET.run)(input);
});
