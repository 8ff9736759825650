// The calls on level 0 that RocksDB's C interface lacks, which `calls.rs` describes.
//
// A handle of that interface is a struct that starts with the pointer to its C++ object.

#include <cstdio>

#include "rocksdb/db.h"

namespace yadkv {

using namespace rocksdb;

// The layout is that of `Level0File` in `calls.rs`.
struct Level0File {
  uint64_t number;
  uint64_t bytes;
  uint64_t entries;
  bool is_being_compacted;
};

extern "C" size_t yadkv_list_level0(DB** db, ColumnFamilyHandle** family, Level0File* files, size_t capacity) {
  ColumnFamilyMetaData metadata;
  (*db)->GetColumnFamilyMetaData(*family, &metadata);
  size_t count = 0;
  for (const SstFileMetaData& file : metadata.levels[0].files) {
    if (count == capacity) break;
    files[count++] = {file.file_number, file.size, file.num_entries, file.being_compacted};
  }
  return count;
}

extern "C" bool yadkv_merge_level0(DB** db, ColumnFamilyHandle** family, const Level0File* files, size_t count,
                                   char* reason, size_t reason_bytes) {
  std::vector<std::string> names;
  for (size_t index = 0; index < count; index++) names.push_back(std::to_string(files[index].number) + ".sst");
  CompactionOptions options;
  // Otherwise a database without deeper levels would use the slow compression of the bottom.
  options.compression = kNoCompression;
  Status status = (*db)->CompactFiles(options, *family, names, 0);
  std::snprintf(reason, reason_bytes, "%s", status.ToString().c_str());
  // A compaction has the files, or has deleted them, or the merge was cancelled.
  return status.ok() || status.IsAborted() || status.IsInvalidArgument() || status.IsIncomplete();
}

extern "C" bool yadkv_set_background_io(DB** db, uint64_t read_bytes, uint64_t write_bytes) {
  return (*db)->SetDBOptions({{"compaction_readahead_size", std::to_string(read_bytes)},
                              {"writable_file_max_buffer_size", std::to_string(write_bytes)}}).ok();
}

extern "C" void yadkv_abort_compactions(DB** db) {
  (*db)->AbortAllCompactions();
  (*db)->ResumeAllCompactions();
}

}  // namespace yadkv
