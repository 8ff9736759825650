//! Compiles `src/rocks/memtable/adapter.cc` against the sources of the RocksDB that is linked.

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    #[cfg(feature = "rocks")]
    {
        const ADAPTER: &str = "src/rocks/memtable/adapter.cc";
        println!("cargo::rerun-if-changed={ADAPTER}");
        let sys = std::env::var("DEP_ROCKSDB_CARGO_MANIFEST_DIR");
        let sys = sys.expect("librocksdb-sys tells where it lies");
        cc::Build::new()
            .cpp(true)
            .std("c++20")
            // As RocksDB is compiled in every profile: some of its classes have other fields without these.
            .define("NDEBUG", "1")
            .define("ROCKSDB_PLATFORM_POSIX", None)
            .flags(["-include", "cstdint"])
            .flags(["-isystem", &format!("{sys}/rocksdb")])
            .flags(["-isystem", &format!("{sys}/rocksdb/include")])
            .file(ADAPTER)
            .compile("yadkv-memtable");
    }
}
