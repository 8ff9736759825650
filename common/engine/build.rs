//! Compiles what is written in C++ against the sources of the RocksDB that is linked.

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    #[cfg(feature = "rocks")]
    {
        const ADAPTERS: [&str; 2] = [
            "src/rocks/files/adapter.cc",
            "src/rocks/memtable/adapter.cc",
        ];
        for adapter in ADAPTERS {
            println!("cargo::rerun-if-changed={adapter}");
        }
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
            .files(ADAPTERS)
            .compile("yadkv-adapters");
    }
}
