// Makes flushes write small blocks, which `mod.rs` describes.

#include <algorithm>

#include "rocksdb/flush_block_policy.h"
#include "rocksdb/listener.h"
#include "rocksdb/utilities/object_registry.h"

namespace yadkv {

using namespace rocksdb;

constexpr const char* kName = "yadkv";
constexpr uint64_t kFlushBlockBytes = 4096;

// RocksDB tells a block policy nothing about its file, but calls the listener on the same thread before.
static thread_local bool is_flushing;

class FlushListener final : public EventListener {
 public:
  const char* Name() const override { return kName; }

  void OnTableFileCreationStarted(const TableFileCreationBriefInfo& file) override {
    is_flushing = file.reason == TableFileCreationReason::kFlush;
  }

  void OnTableFileCreated(const TableFileCreationInfo&) override { is_flushing = false; }
};

class Blocks final : public FlushBlockPolicyFactory {
 public:
  const char* Name() const override { return kName; }

  FlushBlockPolicy* NewFlushBlockPolicy(const BlockBasedTableOptions& table, const BlockBuilder& block) const override {
    uint64_t bytes = is_flushing ? std::min(table.block_size, kFlushBlockBytes) : table.block_size;
    return FlushBlockBySizePolicyFactory::NewFlushBlockPolicy(bytes, table.block_size_deviation, block);
  }
};

template <typename Base, typename Derived>
static void Register() {
  ObjectLibrary::Default()->AddFactory<Base>(kName, [](const std::string&, std::unique_ptr<Base>* guard, std::string*) {
    *guard = std::make_unique<Derived>();
    return guard->get();
  });
}

extern "C" void yadkv_register_blocks() {
  Register<EventListener, FlushListener>();
  Register<FlushBlockPolicyFactory, Blocks>();
}

}  // namespace yadkv
