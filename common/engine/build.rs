//! Compiles the C++ adapters against the sources of the linked RocksDB.

#[cfg(feature = "rocks")]
#[path = "build/prebuilt.rs"]
mod prebuilt;

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    #[cfg(feature = "rocks")]
    {
        const ADAPTERS: [&str; 3] = [
            "src/rocks/files/adapter.cc",
            "src/rocks/flush_blocks/adapter.cc",
            "src/rocks/level0/adapter.cc",
        ];
        for adapter in ADAPTERS {
            println!("cargo::rerun-if-changed={adapter}");
        }
        let sys = std::env::var("DEP_ROCKSDB_CARGO_MANIFEST_DIR");
        let sys = sys.expect("librocksdb-sys exports its source directory");
        println!("cargo::rerun-if-env-changed=ROCKSDB_INCLUDE_DIR");
        if let Some(include) = std::env::var_os("ROCKSDB_INCLUDE_DIR")
            && let Err(reason) =
                prebuilt::check(include.as_ref(), format!("{sys}/rocksdb/include").as_ref())
        {
            return println!("cargo::error={reason}");
        }
        cc::Build::new()
            .cpp(true)
            .std("c++20")
            // RocksDB is compiled with these definitions in every profile, and the layout of some
            // of its classes depends on them.
            .define("NDEBUG", "1")
            .define("ROCKSDB_PLATFORM_POSIX", None)
            .flags(["-include", "cstdint"])
            .flags(["-isystem", &format!("{sys}/rocksdb")])
            .flags(["-isystem", &format!("{sys}/rocksdb/include")])
            .files(ADAPTERS)
            .compile("yadkv-adapters");
    }
}
