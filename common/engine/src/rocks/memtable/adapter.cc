// A RocksDB `MemTableRep` that forwards every call to the Rust index in `mod.rs`.

#include <algorithm>
#include <atomic>

#include "db/lookup_key.h"
#include "memory/arena.h"
#include "rocksdb/memtablerep.h"
#include "rocksdb/utilities/object_registry.h"
#include "util/coding.h"

namespace yadkv {

using namespace rocksdb;

struct Index;
struct Cursor;

// The layout must match `Calls` in `mod.rs`.
struct Calls {
  size_t entry_bytes;
  Index* (*new_index)();
  void (*drop_index)(Index*);
  void (*insert)(const Index*, const char* entry, size_t length);
  Cursor* (*new_cursor)();
  void (*drop_cursor)(Cursor*);
  const char* (*seek)(Cursor*, const Index*, const char* target, size_t length, bool forward);
  const char* (*step)(Cursor*, const Index*, bool forward);
};

static const Calls* calls;

class IndexIterator final : public MemTableRep::Iterator {
 public:
  explicit IndexIterator(const Index* index) : index_(index) {}
  ~IndexIterator() override { calls->drop_cursor(cursor_); }

  bool Valid() const override { return entry_ != nullptr; }
  const char* key() const override { return entry_; }
  void Next() override { entry_ = calls->step(cursor_, index_, true); }
  void Prev() override { entry_ = calls->step(cursor_, index_, false); }
  void Seek(const Slice& key, const char* encoded) override { SeekTo(Target(key, encoded), true); }
  void SeekForPrev(const Slice& key, const char* encoded) override { SeekTo(Target(key, encoded), false); }
  void SeekToFirst() override { SeekTo(Slice(nullptr, 0), true); }
  void SeekToLast() override { SeekTo(Slice(nullptr, 0), false); }

  void SeekTo(Slice target, bool forward) { entry_ = calls->seek(cursor_, index_, target.data(), target.size(), forward); }

 private:
  // Returns the length-prefixed key. RocksDB passes either that form or the plain key.
  Slice Target(const Slice& key, const char* encoded) {
    target_.clear();
    PutLengthPrefixedSlice(&target_, encoded ? GetLengthPrefixedSlice(encoded) : key);
    return target_;
  }

  const Index* index_;
  Cursor* cursor_ = calls->new_cursor();
  const char* entry_ = nullptr;
  std::string target_;
};

class Memtable final : public MemTableRep {
 public:
  Memtable(const KeyComparator& compare, Allocator* allocator) : MemTableRep(allocator), compare_(compare) {}
  ~Memtable() override { calls->drop_index(index_); }

  // The arena places unaligned allocations at descending addresses. Aligned ones ascend, which
  // suits the hardware prefetcher. The space for the next entry is also prefetched explicitly.
  KeyHandle Allocate(size_t length, char** entry) override {
    *entry = allocator_->AllocateAligned(length);
    for (size_t ahead = kLine; ahead < std::min(length, kAheadMax) + kLine; ahead += kLine) {
      __builtin_prefetch(*entry + length + ahead, 1);
    }
    return *entry;
  }

  void Insert(KeyHandle handle) override {
    auto entry = static_cast<const char*>(handle);
    Slice key = GetLengthPrefixedSlice(entry);
    Slice value = GetLengthPrefixedSlice(key.data() + key.size());
    calls->insert(index_, entry, value.data() + value.size() - entry);
    entries_.fetch_add(1, std::memory_order_relaxed);
  }
  void InsertConcurrently(KeyHandle handle) override { Insert(handle); }

  // The inherited implementation leaks its iterator.
  void Get(const LookupKey& key, void* context, bool (*wants_more)(void*, const char*)) override {
    IndexIterator it(index_);
    it.SeekTo(key.memtable_key(), true);
    while (it.Valid() && wants_more(context, it.key())) it.Next();
  }

  bool Contains(const char* entry) const override {
    IndexIterator it(index_);
    it.Seek(Slice(), entry);
    return it.Valid() && compare_(entry, it.key()) == 0;
  }

  // This counts towards the memtable's size limit.
  size_t ApproximateMemoryUsage() override { return entries_.load(std::memory_order_relaxed) * calls->entry_bytes; }

  Iterator* GetIterator(Arena* arena) override {
    return arena ? new (arena->AllocateAligned(sizeof(IndexIterator))) IndexIterator(index_) : new IndexIterator(index_);
  }

 private:
  static constexpr size_t kLine = 64, kAheadMax = 2048;

  const KeyComparator& compare_;
  Index* index_ = calls->new_index();
  std::atomic<size_t> entries_ = 0;
};

class Factory final : public MemTableRepFactory {
 public:
  static constexpr const char* kName = "yadkv";

  const char* Name() const override { return kName; }
  bool IsInsertConcurrentlySupported() const override { return true; }

  using MemTableRepFactory::CreateMemTableRep;
  MemTableRep* CreateMemTableRep(const MemTableRep::KeyComparator& compare, Allocator* allocator, const SliceTransform*,
                                 Logger*) override {
    return new Memtable(compare, allocator);
  }
};

extern "C" void yadkv_register_memtable(const Calls* given) {
  calls = given;
  auto make = [](const std::string&, std::unique_ptr<MemTableRepFactory>* made, std::string*) {
    *made = std::make_unique<Factory>();
    return made->get();
  };
  ObjectLibrary::Default()->AddFactory<MemTableRepFactory>(Factory::kName, make);
}

}  // namespace yadkv
