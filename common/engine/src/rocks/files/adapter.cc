// The file system under RocksDB, which `mod.rs` describes.

#include <chrono>
#include <cstdio>
#include <cstring>
#include <utility>

#include "rocksdb/file_system.h"
#include "rocksdb/sst_file_reader.h"
#include "rocksdb/utilities/object_registry.h"

namespace yadkv {

using namespace rocksdb;

// These types and callbacks are defined in Rust. `mod.rs` has the layouts.
struct Buffer;
struct Plan;
struct TableFile;
enum class Outcome : uint8_t { kServed, kRefused, kPassed };

static struct Callbacks {
  Buffer* (*allocate)(size_t bytes, char** start);
  void (*release)(Buffer*);
  TableFile* (*open)(const char* path, size_t path_bytes);
  void (*close)(TableFile*);
  Outcome (*read)(const Plan*, const TableFile*, uint64_t offset, char* scratch, size_t bytes);
} rust;

class DirectFile final : public FSWritableFileOwnerWrapper {
 public:
  using FSWritableFileOwnerWrapper::FSWritableFileOwnerWrapper;
  using FSWritableFileOwnerWrapper::PositionedAppend;

  IOStatus PositionedAppend(const Slice& data, uint64_t offset, const IOOptions& options, IODebugContext* debug) override {
    char* start = nullptr;
    std::unique_ptr<Buffer, void (*)(Buffer*)> buffer(rust.allocate(data.size(), &start), rust.release);
    std::memcpy(start, data.data(), data.size());
    return target()->PositionedAppend(Slice(start, data.size()), offset, options, debug);
  }
};

// The layout is that of `FileReads` in `mod.rs`.
struct FileReads {
  uint64_t count;
  uint64_t bytes;
  uint64_t slow;
};

// A read of one block that takes longer has not come from the page cache.
constexpr std::chrono::microseconds kSlowRead(50);

static thread_local FileReads thread_reads;
static thread_local bool is_prefetching;
static thread_local const Plan* plan;

class ReadFile final : public FSRandomAccessFileOwnerWrapper {
 public:
  ReadFile(std::unique_ptr<FSRandomAccessFile> file, const std::string& path)
      : FSRandomAccessFileOwnerWrapper(std::move(file)), table_(rust.open(path.data(), path.size()), rust.close) {}

  IOStatus Read(uint64_t offset, size_t bytes, const IOOptions& options, Slice* result, char* scratch,
                IODebugContext* debug) const override {
    *result = Slice();
    if (is_prefetching) {
      // The real read follows, and reports a failure.
      target()->Prefetch(offset, bytes, options, debug).PermitUncheckedError();
      return IOStatus::Busy();
    }
    Outcome outcome = plan ? rust.read(plan, table_.get(), offset, scratch, bytes) : Outcome::kPassed;
    if (outcome == Outcome::kRefused) return IOStatus::Busy();
    thread_reads.count += 1;
    thread_reads.bytes += bytes;
    if (outcome == Outcome::kServed) {
      *result = Slice(scratch, bytes);
      return IOStatus::OK();
    }
    auto began = std::chrono::steady_clock::now();
    IOStatus status = target()->Read(offset, bytes, options, result, scratch, debug);
    if (std::chrono::steady_clock::now() - began > kSlowRead) thread_reads.slow += 1;
    return status;
  }

  // A plan reads ahead by itself.
  IOStatus Prefetch(uint64_t offset, size_t bytes, const IOOptions& options, IODebugContext* debug) override {
    return plan ? IOStatus::OK() : target()->Prefetch(offset, bytes, options, debug);
  }

 private:
  std::unique_ptr<TableFile, void (*)(TableFile*)> table_;
};

class Files final : public FileSystemWrapper {
 public:
  static constexpr const char* kName = "yadkv";

  Files() : FileSystemWrapper(FileSystem::Default()) {}

  const char* Name() const override { return kName; }

  IOStatus NewWritableFile(const std::string& name, const FileOptions& options, std::unique_ptr<FSWritableFile>* file,
                           IODebugContext* debug) override {
    IOStatus status = target()->NewWritableFile(name, options, file, debug);
    if (status.ok() && (*file)->use_direct_io()) *file = std::make_unique<DirectFile>(std::move(*file));
    return status;
  }

  IOStatus NewRandomAccessFile(const std::string& name, const FileOptions& options,
                               std::unique_ptr<FSRandomAccessFile>* file, IODebugContext* debug) override {
    IOStatus status = target()->NewRandomAccessFile(name, options, file, debug);
    if (status.ok()) *file = std::make_unique<ReadFile>(std::move(*file), name);
    return status;
  }
};

extern "C" FileReads yadkv_thread_reads() { return thread_reads; }

extern "C" void yadkv_set_prefetching(bool is_on) { is_prefetching = is_on; }

extern "C" const Plan* yadkv_swap_plan(const Plan* next) { return std::exchange(plan, next); }

extern "C" bool yadkv_verify_table(const char* path, size_t path_bytes, char* reason, size_t reason_bytes) {
  SstFileReader reader{Options()};
  ReadOptions options;
  options.fill_cache = false;
  options.readahead_size = 1 << 20;
  Status status = reader.Open(std::string(path, path_bytes));
  if (status.ok()) status = reader.VerifyChecksum(options);
  std::snprintf(reason, reason_bytes, "%s", status.ToString().c_str());
  return status.ok();
}

extern "C" void yadkv_register_files(Callbacks callbacks) {
  rust = callbacks;
  // Leak the environment, because RocksDB's threads may use it during process exit.
  Env* env = NewCompositeEnv(std::make_shared<Files>()).release();
  auto make = [env](const std::string&, std::unique_ptr<Env>*, std::string*) { return env; };
  ObjectLibrary::Default()->AddFactory<Env>(Files::kName, make);
}

}  // namespace yadkv
