//! The allocator of both programs, and its options.

#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

/// jemalloc's options, which it reads before `main` starts. The `MALLOC_CONF` environment variable
/// overrides them.
///
/// - Transparent huge pages (`thp`) reduce TLB misses. Memtable and cache lookups access memory at
///   random, and in a virtual machine a page walk costs as much as the access itself.
/// - Each arena (`narenas`) keeps huge pages of its own, so the default of four per CPU would take
///   hundreds of megabytes on a large machine. Thread caches absorb most allocations.
/// - Heap profiling is enabled but inactive. Sampling makes allocation slower, and it can be
///   activated later only if the process started with `prof:true`.
#[allow(unsafe_code)]
// jemalloc looks up this symbol on Linux, where it replaces `malloc`.
#[unsafe(export_name = "malloc_conf")]
static ALLOCATOR_SETTINGS: &[u8; 67] =
    b"thp:always,narenas:4,prof:true,prof_active:false,lg_prof_sample:19\0";
