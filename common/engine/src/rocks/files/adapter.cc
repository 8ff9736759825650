// A RocksDB file system wrapper that changes only the buffers used for direct writes. See `mod.rs`.

#include <cstring>

#include "rocksdb/file_system.h"
#include "rocksdb/utilities/object_registry.h"

namespace yadkv {

using namespace rocksdb;

struct Buffer;

// These callbacks are defined in `mod.rs`.
static Buffer* (*allocate)(size_t bytes, char** start);
static void (*release)(Buffer*);

class DirectFile final : public FSWritableFileOwnerWrapper {
 public:
  using FSWritableFileOwnerWrapper::FSWritableFileOwnerWrapper;
  using FSWritableFileOwnerWrapper::PositionedAppend;

  IOStatus PositionedAppend(const Slice& data, uint64_t offset, const IOOptions& options, IODebugContext* debug) override {
    char* start = nullptr;
    std::unique_ptr<Buffer, void (*)(Buffer*)> buffer(allocate(data.size(), &start), release);
    std::memcpy(start, data.data(), data.size());
    return target()->PositionedAppend(Slice(start, data.size()), offset, options, debug);
  }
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
};

extern "C" void yadkv_register_files(decltype(allocate) allocate_fn, decltype(release) release_fn) {
  allocate = allocate_fn;
  release = release_fn;
  // Leak the environment, because RocksDB's threads may use it during process exit.
  Env* env = NewCompositeEnv(std::make_shared<Files>()).release();
  auto make = [env](const std::string&, std::unique_ptr<Env>*, std::string*) { return env; };
  ObjectLibrary::Default()->AddFactory<Env>(Files::kName, make);
}

}  // namespace yadkv
